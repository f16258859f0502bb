// The diagram: machines around their cluster. Each has a line towards the center, which grows by a quarter for each
// completed step: discovered, address, role, Kubernetes. Votes are animated as sparks.
import { render, s, setText } from "./dom.js";
import { byName, describeState, formingProgress, isMaster, joinNames, toneOf } from "./format.js";
import { abbreviate, placeLabels } from "./labels.js";

const HUB = 74; // where lines end
const MASTERS = 158; // the ring of masters
const RIM = 256; // the outermost ring where names are shown
const MAX_LABELS = 24; // up to this many machines, each gets its name if there is room; beyond, only masters and unhealthy ones do
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Diagram {
  constructor(svg, caption, open) {
    Object.assign(this, { svg, caption, open, byPeer: new Map(), labels: [], circles: [] });
    new ResizeObserver(() => this.#names()).observe(svg); // the font depends on the window's width
    this.placeholders = s("g", { class: "placeholders" });
    this.relays = s("g", { class: "relays" });
    this.markers = s("g");
    this.front = s("g");
    this.dial = s("g", { class: "dial" });
    this.big = s("text", { class: "big", y: 8 });
    this.small = s("text", { class: "small", y: 32 });
    this.ring = s("circle", { class: "ring" });
    svg.append(this.ring, s("circle", { class: "ring", r: MASTERS }), s("circle", { class: "halo", r: HUB + 10 }), this.placeholders, this.relays, this.markers, this.front, s("circle", { class: "hub", r: HUB - 8 }), this.dial, this.big, this.small);
  }

  show(overview) {
    const { machines, counts, me } = overview, forming = formingProgress(overview), total = forming?.total ?? counts.machines;
    const nodes = [...machines.values()].sort(byName), places = arrange(nodes, total);
    this.svg.classList.toggle("many", nodes.length > 60);
    this.ring.setAttribute("r", places.rim);
    for (const [peer, marker] of this.byPeer) {
      if (!places.has(peer)) { marker.group.remove(); this.byPeer.delete(peer); }
    }
    for (const node of nodes) this.#marker(node, places.get(node.peer));
    this.#chooseNames(nodes, places);
    this.#names();
    this.#missing(nodes.length, total, places);
    this.#relayed(nodes, places);
    this.#center(counts, forming);
    const silent = nodes.filter((node) => node.state === "silent").map((node) => abbreviate(node.label, 30));
    setText(this.caption, `As seen from ${me.name}${silent.length ? `; ${joinNames(silent)} offline` : ""}`);
  }

  /** Animates a vote as a spark from the voter to the center. */
  vote(peer) {
    const marker = this.byPeer.get(peer);
    if (!marker || reducedMotion.matches || document.hidden) return;
    const spark = s("circle", { class: "spark", r: 5 });
    marker.rotation.append(spark);
    spark.animate([{ transform: `translateX(${marker.radius}px)` }, { transform: `translateX(${HUB}px)`, opacity: 0.6 }], { duration: 900, easing: "cubic-bezier(.5,0,.3,1)" })
      .finished.finally(() => spark.remove());
  }

  #marker(node, place) {
    let marker = this.byPeer.get(node.peer);
    if (!marker) {
      marker = { group: s("g", { class: "marker", onclick: () => this.open(node.peer) }), rotation: s("g", { class: "rotation" }) };
      marker.line = s("path", { class: "line", pathLength: 100 });
      marker.track = s("path", { class: "track" });
      marker.offset = s("g", { class: "offset" });
      marker.upright = s("g", { class: "upright" });
      marker.dot = s("circle", { class: "dot" });
      marker.outline = s("circle", { class: "outline" });
      marker.name = s("text");
      marker.title = s("title");
      marker.upright.append(marker.outline, marker.dot, marker.name);
      marker.offset.append(marker.upright);
      marker.rotation.append(marker.track, marker.line, marker.offset);
      marker.group.append(marker.title, marker.rotation);
      marker.rotation.style.transform = `rotate(${place.angle}deg)`;
      this.byPeer.set(node.peer, marker);
      this.markers.append(marker.group);
    }
    const { angle, radius, size } = place;
    const steps = node.alive ? [true, node.address, node.role && node.role !== "none", node.state === "ready"].filter(Boolean).length : 0;
    marker.radius = radius;
    marker.group.dataset.tone = toneOf(node);
    marker.group.dataset.state = node.state;
    marker.group.classList.toggle("master", isMaster(node));
    marker.rotation.style.transform = `rotate(${angle}deg)`;
    marker.offset.style.transform = `translateX(${radius}px)`;
    marker.upright.style.transform = `rotate(${-angle}deg)`;
    const path = `M${radius - size} 0H${HUB}`;
    marker.track.setAttribute("d", path);
    marker.line.setAttribute("d", path);
    marker.line.style.strokeDasharray = `${steps * 25} 200`;
    marker.dot.setAttribute("r", size);
    marker.outline.setAttribute("r", size + 5);
    setText(marker.title, `${node.label}: ${[node.words.state, describeState(node)].filter(Boolean).join(", ")}`);
  }

  /** Lists the machines that should be named, the most important first, and the circles that no name may cover. */
  #chooseNames(nodes, places) {
    const dots = nodes.map((node) => {
      const place = places.get(node.peer), rank = isMaster(node) ? 0 : toneOf(node) === "wrong" ? 1 : 2;
      return { ...at(place), radius: place.size + (isMaster(node) ? 7 : 3), name: node.label, peer: node.peer, rank };
    });
    this.labels = dots.filter(({ rank }) => rank < 2 || nodes.length <= MAX_LABELS).sort((a, b) => a.rank - b.rank).slice(0, 2 * MAX_LABELS);
    this.circles = [{ x: 0, y: 0, radius: HUB + 10 }, ...dots.map((dot) => ({ ...dot, radius: dot.radius - 1 }))];
  }

  #names() {
    const [sample] = this.byPeer.values();
    if (!sample) return;
    const placed = placeLabels(this.labels, this.circles, this.svg.viewBox.baseVal, getComputedStyle(sample.name));
    const byPeer = new Map([...placed].map(([label, place]) => [label.peer, place]));
    for (const [peer, marker] of this.byPeer) {
      const place = byPeer.get(peer);
      setText(marker.name, place?.text ?? "");
      if (!place) continue;
      marker.name.setAttribute("x", place.x);
      marker.name.setAttribute("y", place.y);
      if (marker.group.parentNode !== this.front) this.front.append(marker.group); // above the lines of the others
    }
  }

  #missing(present, total, places) {
    const dots = [];
    for (let index = present; index < total; index += 1) {
      const { x, y, size } = places.free(index);
      dots.push(s("circle", { cx: x, cy: y, r: size }));
    }
    this.placeholders.replaceChildren(...dots);
  }

  /** Draws relayed paths as dotted lines: from the relay to the machine, and between two other machines. */
  #relayed(nodes, places) {
    const pairs = nodes.flatMap(({ peer, tunnel, reach }) => {
      const others = nodes.length > MAX_LABELS ? [] : (reach.relayed ?? []).filter((other) => other < peer);
      return [places.named(tunnel?.relay), ...others.map((other) => places.get(other))].filter(Boolean).map((end) => [at(places.get(peer)), at(end)]);
    });
    render(this.relays, pairs, () => pairs.map(([a, b]) => s("path", { d: `M${a.x} ${a.y}Q${(a.x + b.x) * 0.62} ${(a.y + b.y) * 0.62} ${b.x} ${b.y}` })));
  }

  #center({ ready, engines }, forming) {
    const parts = forming?.total ?? 0;
    render(this.dial, forming, () => Array.from({ length: parts }, (_, index) => s("path", {
      class: index < forming.done ? "online" : "missing", d: arc(HUB + 1, (index + 0.03) / parts, (index + 0.97) / parts) })));
    setText(this.big, forming ? forming.done : ready);
    setText(this.small, forming ? `of ${parts} online` : `of ${engines} ready`);
  }
}

const at = ({ angle, radius }) => ({ x: radius * Math.cos((angle * Math.PI) / 180), y: radius * Math.sin((angle * Math.PI) / 180) });

function arc(radius, from, to) {
  const point = (part) => [radius * Math.sin(part * 2 * Math.PI), -radius * Math.cos(part * 2 * Math.PI)].map((n) => n.toFixed(2)).join(" ");
  return `M${point(from)}A${radius} ${radius} 0 ${to - from > 0.5 ? 1 : 0} 1 ${point(to)}`;
}

/** Positions the machines clockwise by name. Masters get their own ring; a large cluster gets several rings. */
function arrange(nodes, total) {
  const slots = Math.max(nodes.length, total, 1);
  const size = slots <= 8 ? 19 : slots <= 16 ? 13 : slots <= 40 ? 9 : slots <= 100 ? 6.5 : 4.6;
  const rim = slots <= MAX_LABELS ? RIM : 262;
  const perRing = Math.floor((2 * Math.PI * rim) / (size * 2.9));
  const rings = Math.max(1, Math.ceil(slots / perRing));
  const place = (index) => ({ angle: -90 + (index * 360) / slots, radius: rim - (index % rings) * size * 3.4, size });
  const places = new Map(), names = new Map(), masters = nodes.filter(isMaster);
  nodes.forEach((node, index) => {
    const found = place(index);
    if (isMaster(node)) {
      Object.assign(found, { radius: MASTERS, size: Math.max(size, 9) });
      if (slots > MAX_LABELS) found.angle = -90 + (masters.indexOf(node) * 360) / masters.length; // neighbours by name would overlap
    } else if (slots > MAX_LABELS && toneOf(node) === "wrong") { // make an unhealthy machine stand out
      found.radius += rings * size * 3.4;
    }
    places.set(node.peer, found);
    names.set(node.name, found);
  });
  return Object.assign(places, { rim, named: (name) => names.get(name), free: (index) => ({ ...at(place(index)), size }) });
}
