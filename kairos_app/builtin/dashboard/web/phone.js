// Adds a phone to the VPN with a QR code, or removes it. Its private key is generated in the browser and never sent.
import { execute, isOffered, perform } from "./actions.js";
import { send } from "./api.js";
import { h } from "./dom.js";
import { qr } from "./qr.js";
import { SIGNED, attempt, button, buttons, close, command, confirm, form, hint, needsSignature, open, save } from "./dialog.js";
import { byName, isMaster, joinNames, shellCommand } from "./format.js";

const IN_CODE = 8; // machines in one code, at 230 bytes each; with more, its dots are too small for a camera
const LONG_NAME = 15; // characters: wg-quick uses the file name as the interface name

const liveMachines = ({ machines }) => [...machines.values()].filter((each) => each.alive).sort((a, b) => isMaster(b) - isMaster(a) || byName(a, b));
const addCommand = (name, via = "") => `kairos vpn peer add ${name} --generate-key --keepalive 25${via} | qrencode -t ansiutf8`;

/** Returns why this agent cannot add or remove a guest, or null. Only the network "vpn" accepts such requests. */
function obstacle({ me, figures: { networks } }) {
  if (networks.vpn) return null;
  if (networks.wireguard) return "This machine runs the network “wireguard”, which cannot add or remove phones.";
  return me.kind === "operator" ? "This bridge has no tunnel: that needs root, and the network “vpn”." : "This machine does not run the network “vpn”.";
}

/** Explains on which other machine to do it. A node has no operator key, so a signed order needs another bridge. */
async function openElsewhere(title, why, line) {
  const instead = await needsSignature()
    ? [hint("This network accepts only signed orders. On the machine with the operator key, start a bridge as root with the network “vpn” (the default), and use its dashboard.")]
    : [hint("Run this on a node with the network “vpn” (the default):"), command(`sudo ${line}`)];
  open(title, h("p", null, why), ...instead);
}

export async function openPhone(overview) {
  const taken = new Set(overview.guests.map((guest) => guest.name));
  let free = "phone";
  for (let number = 2; taken.has(free); number += 1) free = `phone-${number}`;
  const [first] = liveMachines(overview), hasNoNetwork = !Object.keys(overview.figures.networks).length;
  if (overview.me.kind === "operator" && hasNoNetwork && first && await needsSignature()) {
    return open("Add a phone", h("p", null, "This bridge has no tunnel, so this page cannot list the guests."),
      hint("Run this on the machine with the operator key. Give each phone a different name."), command(addCommand(free, ` --via ${first.peer}`)));
  }
  if (obstacle(overview)) return openElsewhere("Add a phone", obstacle(overview), addCommand(free));
  // A bridge's guests are removed when it exits, so by default a node adds the guest.
  const hosts = overview.me.kind === "operator" ? liveMachines(overview) : [];
  const about = h("p", null, "The phone joins the VPN with the WireGuard app. It does not become part of the cluster.");
  if (!crypto.subtle) {
    const via = hosts.length ? ` --via ${hosts[0].peer}` : "";
    return open("Add a phone", about, hint("The browser can generate keys only when this page is opened on localhost. Run this on the machine that serves the page:"),
      command(addCommand(free, via)));
  }
  const name = h("input", { required: true, value: free, maxlength: LONG_NAME, autocomplete: "off", autocapitalize: "none",
    pattern: "[a-z0-9]([a-z0-9.\\-]*[a-z0-9])?", title: "Lower-case letters, digits, dots and hyphens",
    oninput: () => name.setCustomValidity(taken.has(name.value) ? "Another guest has this name." : "") });
  const via = h("select", null, hosts.map(({ peer, label }) => h("option", { value: peer }, label)), h("option", { value: "" }, "this bridge, until it exits"));
  const allow = h("input", { required: true, value: "default", autocomplete: "off", autocapitalize: "none",
    pattern: "[a-z0-9.:,\\/ \\[\\]\\-]+", title: "Rules separated by spaces" }); // no quotes, because the rules become part of a shell command
  const fields = [h("label", null, "Name", name), h("label", null, "May reach", allow),
    hint("“default” is ping, DNS, HTTP, HTTPS and NodePorts on every node. Add rules such as nodes:22, 192.168.1.0/24 or internet, separated by spaces."),
    hosts.length > 0 && h("label", null, "Admitted by", via)];
  open("Add a phone", about, form(fields, "Create the QR code", () => attempt(() => admit(overview, name.value, via.value, allow.value.split(" ").filter(Boolean)))));
  name.select();
}

export async function openGuest(overview, { name, admitted_by }) {
  // The network "wireguard" accepts any text as a guest's name, which must not reach a shell.
  if (obstacle(overview)) return openElsewhere(`Remove ${name}`, `${obstacle(overview)} Ask the node that admitted it.`, `kairos vpn peer remove ${/^[a-z0-9][a-z0-9.-]*$/.test(name) ? name : "NAME"}`);
  const { me, machines } = overview;
  const host = machines.get(admitted_by), via = me.kind === "operator" && host?.alive ? host.peer : undefined;
  const title = `Remove ${name}`, effect = `The guest will lose access to all machines. It was admitted by ${host?.label ?? "a bridge"}.`;
  if (!await needsSignature()) return confirm(`${title}?`, effect, "Remove it", () => send("POST", "networks/vpn", { peer_remove: { name }, via }).then(close));
  return perform({ name: "remove-guest", values: { name, via }, title, effect, label: "Remove it", isDangerous: true,
    command: shellCommand("kairos", "vpn", "peer", "remove", name, via && "--via", via) });
}

async function admit(overview, name, via, allow) {
  const [secret, key] = await keyPair();
  const request = (request) => send("POST", "networks/vpn", { ...request, via: via || undefined });
  if (!await needsSignature()) return showCode(overview, await request({ peer_add: { name, key, keepalive: 25, allow } }), secret);
  if (await isOffered("add-guest")) {
    const isAdded = await execute({ name: "add-guest", values: { name, key, allow: allow.join(" "), via }, title: `Add ${name}` });
    return isAdded && showCode(overview, await request({ peer_show: { name } }), secret);
  }
  const sign = (warning) => open(`Sign for ${name}`, hint(SIGNED),
    command(`kairos vpn peer add ${name} --public-key ${key} --keepalive 25${allow.map((rule) => ` --allow '${rule}'`).join("")}${via && ` --via ${via}`} >/dev/null`),
    buttons(button("Done: show the code", () => attempt(async () => {
      const answer = await request({ peer_show: { name } }).catch((error) => { if (error.status !== 409) throw error; });
      if (answer?.key === key) showCode(overview, answer, secret);
      else sign(`${name} is not admitted yet. Run the command first.`);
    }), "main")), warning && h("p", { class: "warn", role: "alert" }, warning));
  sign();
}

function showCode(overview, answer, secret) {
  const { name } = answer;
  const order = liveMachines(overview).map((machine) => machine.name), rank = (node) => order.indexOf(node.name) + 1 || order.length + 1;
  const isDns = (node) => (answer.dns ?? []).some((address) => node.allowed.includes(`${address}/32`));
  const first = answer.nodes.sort((a, b) => isDns(b) - isDns(a) || rank(a) - rank(b)).slice(0, IN_CODE);
  open(`${name} may join`,
    h("div", { class: "code" }, qr(wgQuick({ ...answer, nodes: first }, secret))),
    h("ol", { class: "how" }, h("li", null, "Open WireGuard on the phone, tap +, and scan this."),
      h("li", null, "Turn the tunnel on. The phone's address is ", h("code", null, answer.addresses[0].split("/")[0]), ".")),
    first.length < answer.nodes.length && h("p", { class: "warn" }, `The code has room for ${joinNames(first.map((node) => node.name))}. The file reaches all ${answer.nodes.length} machines.`),
    ...Object.values(answer.warnings ?? {}).map((text) => hint(text)),
    buttons(button("Save the file", () => save(`${name}.conf`, wgQuick(answer, secret)))),
    hint("Its private key was generated in this browser and is not stored anywhere. Closing this dialog discards it."));
}

async function keyPair() {
  const pair = await crypto.subtle.generateKey("X25519", true, ["deriveBits"]);
  const secret = (await crypto.subtle.exportKey("pkcs8", pair.privateKey)).slice(-32); // RFC 8410: the key is last
  return [secret, await crypto.subtle.exportKey("raw", pair.publicKey)].map((key) => btoa(String.fromCharCode(...new Uint8Array(key))));
}

/** Returns the wg-quick(8) file. It contains no machine names, because wg-quick runs some lines as root. */
function wgQuick({ addresses, dns, mtu, nodes, psk, keepalive }, secret) {
  const peers = nodes.flatMap(({ key, endpoint, allowed }) => [
    "[Peer]", `PublicKey = ${key}`, `PresharedKey = ${psk}`, `Endpoint = ${endpoint}`, `AllowedIPs = ${allowed.join(", ")}`, `PersistentKeepalive = ${keepalive}`]);
  const servers = dns ? [`DNS = ${dns.join(", ")}`] : [];
  return ["[Interface]", `PrivateKey = ${secret}`, `Address = ${addresses.join(", ")}`, ...servers, `MTU = ${mtu}`, ...peers, ""].join("\n");
}
