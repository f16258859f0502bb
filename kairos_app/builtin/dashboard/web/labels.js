// Places the names in the diagram, so that none covers another name, a machine or the center.
import { shorten } from "./format.js";

const LENGTHS = [18, 12, 9]; // characters of a name; the longest that has room is used
const GAP = 3;
const ruler = document.createElement("canvas").getContext("2d");

const overlaps = (a, b) => a.left < b.right + GAP && b.left < a.right + GAP && a.top < b.bottom + GAP && b.top < a.bottom + GAP;
const covers = (box, { x, y, radius }) => Math.hypot(Math.max(box.left - x, 0, x - box.right), Math.max(box.top - y, 0, y - box.bottom)) < radius;

/** Shortens a name in the middle, because the names of a cluster mostly differ at their ends. */
export function abbreviate(name, most) {
  const tail = Math.ceil(0.55 * most);
  return name.length > most ? shorten(name, most - tail) + name.slice(-tail) : name;
}

/**
 * Returns the text and the offset from its dot for each label that has room. Earlier labels are placed first.
 * A label has `name`, and the `x`, `y` and `radius` of its dot. `circles` must stay visible, and `frame` is the drawing's box.
 */
export function placeLabels(labels, circles, frame, { fontSize, fontFamily }) {
  const height = Number.parseFloat(fontSize), placed = new Map(), boxes = [];
  ruler.font = `720 ${fontSize} ${fontFamily}`;
  const isFree = (box) => !boxes.some((each) => overlaps(box, each)) && !circles.some((each) => covers(box, each));
  for (const label of labels) {
    const found = candidates(label, height, frame).find(isFree);
    if (!found) continue;
    boxes.push(found);
    placed.set(label, { text: found.text, x: (found.left + found.right) / 2 - label.x, y: found.top + 0.95 * height - label.y });
  }
  return placed;
}

/** Lists the boxes that a label may take, the best first: away from the machine's line, and with the longest text. */
function candidates({ name, x, y, radius }, height, frame) {
  const tall = 1.2 * height, above = y - radius - tall, below = y + radius;
  const [near, far] = y < -0.2 * Math.hypot(x, y) ? [above, below] : [below, above], outwards = x < 0 ? -1 : 1;
  return LENGTHS.flatMap((most) => {
    const text = abbreviate(name, most), width = ruler.measureText(text).width, aside = outwards * (width / 2 - radius), beside = outwards * (width / 2 + radius + GAP);
    return [[0, near], [aside, near], [beside, y - tall / 2], [0, far], [aside, far]].map(([shift, top]) => {
      const left = Math.min(Math.max(x + shift - width / 2, frame.x), frame.x + frame.width - width);
      return { text, left, right: left + width, top, bottom: top + tall };
    });
  });
}
