// Adds a phone to the VPN with a QR code, or removes it. The browser generates its key, and no machine stores the private half.
import { perform } from "./actions.js";
import { send } from "./api.js";
import { h } from "./dom.js";
import { SIGNED, attempt, button, buttons, close, command, form, hint, needsSignature, open, protect, save } from "./dialog.js";
import { byName, isMaster, joinNames, sentence, shellCommand } from "./format.js";
import { overview } from "./latest.js";

const LONG_NAME = 15; // characters: wg-quick uses the file name as the interface name

const liveMachines = () => [...overview.machines.values()].filter((each) => each.alive).sort((a, b) => isMaster(b) - isMaster(a) || byName(a, b));
const addCommand = (name, via = "") => `kairos vpn peer add ${name} --generate-key --keepalive 25${via}`;
const findGuest = (name) => overview.guests.find((guest) => guest.name === name);
const request = (body, via) => send("POST", "networks/vpn", { ...body, via: via || undefined });

/** Returns why this agent cannot add or remove a guest, or null. A bridge without a tunnel asks a node. */
function obstacle() {
  const { me, figures: { networks } } = overview;
  if (networks.vpn) return null;
  if (networks.wireguard) return "This machine runs the network “wireguard”, which cannot add or remove phones.";
  if (me.kind !== "operator") return "This machine does not run the network “vpn”.";
  return liveMachines().length ? null : "No machine is online.";
}

/** Explains on which other machine to do it. A node has no operator key, so a signed order needs another bridge. */
async function openElsewhere(title, why, line) {
  const instead = await needsSignature()
    ? [hint("This network accepts only signed orders. On the machine with the operator key, run “kairos dashboard”.")]
    : [hint("Run this on a node with the network “vpn” (the default):"), command(`sudo ${line}`)];
  open(title, h("p", null, why), ...instead);
}

export function openPhone() {
  let free = "phone";
  for (let number = 2; findGuest(free); number += 1) free = `phone-${number}`;
  if (obstacle()) return openElsewhere("Add a phone", obstacle(), addCommand(free));
  // A bridge's guests are removed when it exits, so by default a node adds the guest.
  const hosts = overview.me.kind === "operator" ? liveMachines() : [];
  const about = h("p", null, "The phone joins the VPN with the WireGuard app. It does not become part of the cluster.");
  if (!crypto.subtle) {
    const via = hosts.length ? ` --via ${hosts[0].peer}` : "";
    return open("Add a phone", about, hint("The browser can generate keys only when this page is opened on localhost. Run this on the machine that serves the page:"),
      command(addCommand(free, via)));
  }
  const name = h("input", { required: true, value: free, maxlength: LONG_NAME, autocomplete: "off", autocapitalize: "none",
    pattern: "[a-z0-9]([a-z0-9.\\-]*[a-z0-9])?", title: "Lower-case letters, digits, dots and hyphens",
    oninput: () => name.setCustomValidity(findGuest(name.value) ? "Another guest has this name." : "") });
  const via = h("select", null, hosts.map(({ peer, label }) => h("option", { value: peer }, label)),
    overview.figures.networks.vpn && h("option", { value: "" }, "this bridge, until it exits"));
  const allow = h("input", { required: true, value: "default", autocomplete: "off", autocapitalize: "none",
    pattern: "(?! *$)[a-z0-9.:,\\/ \\[\\]\\-]+", title: "At least one rule. Separate rules by spaces" }); // no quotes, because the rules become part of a shell command
  const fields = [h("label", null, "Name", name), h("label", null, "May reach", allow),
    hint("“default” is ping, DNS, HTTP and HTTPS on every node. Add rules such as nodes:22, 192.168.1.0/24 or internet, separated by spaces."),
    hosts.length > 0 && h("label", null, "Admitted by", via)];
  open("Add a phone", about, form(fields, "Continue", () => attempt(() => admit(name.value, via.value, allow.value.split(" ").filter(Boolean)))));
  name.select();
}

export function openGuest({ name }) {
  // The network "wireguard" accepts any text as a guest's name, which must not reach a shell.
  if (obstacle()) return openElsewhere(`Remove ${name}`, `${obstacle()} Ask the node that admitted it.`, `kairos vpn peer remove ${/^[a-z0-9][a-z0-9.-]*$/.test(name) ? name : "NAME"}`);
  return perform(() => {
    const guest = findGuest(name), host = overview.machines.get(guest?.admitted_by), via = overview.me.kind === "operator" && host?.alive ? host.peer : undefined;
    return {
      name: "remove-guest", values: { name, via }, subject: guest, title: `Remove ${name}`, label: "Remove it", isDangerous: true,
      effect: `The guest will lose access to all machines. It was admitted by ${host?.label ?? "a bridge"}.`, obstacle: !guest && "This guest is already removed.",
      command: shellCommand("kairos", "vpn", "peer", "remove", name, via && "--via", via), direct: { send: () => request({ peer_remove: { name } }, via) },
    };
  });
}

async function admit(name, via, allow) {
  const [secret, key] = await keyPair(), phone = { name, via, secret };
  const line = shellCommand("kairos", "vpn", "peer", "add", name, "--public-key", key, "--keepalive", "25", ...allow.flatMap((rule) => ["--allow", rule]), via && "--via", via);
  await perform(() => ({
    name: "add-guest", values: { name, key, allow: allow.join(" "), via }, title: `Add ${name}`, label: "Create the QR code", command: line,
    effect: `The phone may reach: ${allow.join(" ")}. Keep this page open until the phone has scanned the code.`,
    obstacle: findGuest(name) && `Another guest has the name ${name}, so nothing was done.`,
    direct: { send: () => request({ peer_add: { name, key, keepalive: 25, allow } }, via) },
    instead: () => awaitAdmission(phone, [hint(SIGNED), command(`${line} >/dev/null`)]),
    onEnd: (state) => fetchCode(phone, state === "failed" ? null : []), needsPage: true,
  }));
}

/** Shows the code if the phone is admitted. Otherwise keeps its key in a dialog with these `steps`, unless they are null. */
async function fetchCode(phone, steps) {
  const { name, via, secret } = phone;
  let problem = `${name} is not admitted yet.`;
  const answer = await request({ peer_show: { name }, private_key: secret }, via).catch((error) => {
    if (error.status !== 409) problem = sentence(error.message);
  });
  if (answer) showCode(answer);
  else if (steps) awaitAdmission(phone, steps, problem);
}

function awaitAdmission(phone, steps, problem) {
  open(`Add ${phone.name}`, steps, buttons(button("Show the code", () => fetchCode(phone, steps), "main")), problem && h("p", { class: "warn", role: "alert" }, problem));
  return protectKey(phone.name);
}

const protectKey = (name) => protect(`Only this dialog has the key of ${name}. Without it, you must remove ${name}, and add it again.`, "Discard the key");

function showCode({ name, addresses, nodes, warnings, file, qr_code }) {
  const finish = () => {
    release();
    close();
  };
  const saveFile = () => {
    save(`${name}.conf`, file);
    release();
  };
  open(`${name} may join`,
    h("img", { class: "code", src: qr_code.image, alt: `The QR code for ${name}` }),
    h("ol", { class: "how" }, h("li", null, "Open WireGuard on the phone, tap +, and scan this."),
      h("li", null, "Turn the tunnel on. The phone's address is ", h("code", null, addresses[0].split("/")[0]), ".")),
    qr_code.nodes.length < nodes.length && h("p", { class: "warn" }, `The code has room for ${joinNames(qr_code.nodes)}. The file reaches all ${nodes.length} machines.`),
    ...Object.values(warnings ?? {}).map((text) => hint(text)),
    buttons(button("The phone has scanned it", finish, "main"), button("Save the file", saveFile)),
    hint("Its private key is not stored anywhere. Closing this dialog discards it."));
  const release = protectKey(name);
}

async function keyPair() {
  const pair = await crypto.subtle.generateKey("X25519", true, ["deriveBits"]);
  const secret = (await crypto.subtle.exportKey("pkcs8", pair.privateKey)).slice(-32); // RFC 8410: the key is last
  return [secret, await crypto.subtle.exportKey("raw", pair.publicKey)].map((key) => btoa(String.fromCharCode(...new Uint8Array(key))));
}
