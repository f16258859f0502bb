// The dialog that downloads a kubeconfig, and says where and for how long each kind works.
import { get, stream, text } from "./api.js";
import { SIGN_IN } from "./connection.js";
import { attempt, button, buttons, command, hint, needsSignature, open, save } from "./dialog.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";
import { overview } from "./latest.js";

const MERGE = "kairos get-kubeconfig --merge";
const NEEDS_SIGN_IN = "This network has an operator key, so the API token is not enough for the kubeconfig.";

const serverOf = (config) => config.match(/server: (\S+)/)?.[1];

/** A new bridge has no kubeconfig until its command has asked the masters. Resolves to null if the user closes the dialog. */
async function askMasters(error) {
  if (error.code !== "no_kubeconfig" || !(await get("actions")).available) throw error;
  const signal = open("Kubeconfig", h("p", { role: "status" }, "Asking the masters…"));
  try {
    for await (const event of stream("actions/kubeconfig", signal, {})) if ("exit" in event) break;
  } catch (failure) {
    if (!signal.aborted) throw failure;
  }
  return signal.aborted ? null : text("kubeconfig");
}

export const openKubeconfig = () => attempt(async () => {
  const config = await text("kubeconfig").catch(askMasters).catch(async (error) => {
    if (error.code === "sign_in" || (error.status === 401 && await needsSignature())) return void open("Sign in first", h("p", null, NEEDS_SIGN_IN), command(SIGN_IN));
    if (error.code !== "no_kubeconfig") throw error;
    open("No kubeconfig here yet", h("p", null, sentence(error.message)), error.command && command(error.command));
  });
  if (!config) return;
  const isLocal = serverOf(config)?.startsWith("https://127.0.0.1:");
  const direct = isLocal ? await text("kubeconfig?direct=true") : config;
  open("Kubeconfig",
    h("p", null, "Anyone who has such a file is an administrator of the cluster, until its certificate expires. This command renews the certificate, and starts the bridge when kubectl needs it:"),
    command(MERGE), isLocal && localFile(config), directFile(direct, isLocal ? "Save for another machine" : "Save the file"));
});

function localFile(config) {
  const duration = overview.me.kind === "node" ? "while its agent runs."
    : "while the bridge runs. An automatic bridge stops ten minutes after its last use, and this file does not start it again.";
  return [
    h("h3", null, "For this computer"),
    hint("The server ", h("code", null, serverOf(config)), ` follows the live masters. The file works only on ${overview.me.name}, and only ${duration}`),
    buttons(button("Save the file", () => save("kairos-local.kubeconfig", config), "main")),
  ];
}

function directFile(config, label) {
  const server = serverOf(config), isInVpn = [...overview.machines.values()].some(({ address, underlay }) =>
    server?.includes(`//${address}:`) && !underlay?.startsWith(`${address}:`));
  return [
    h("h3", null, "For another machine"),
    hint("The server is ", h("code", null, server), `. The file works only on a machine that ${isInVpn ? "is in the VPN" : "reaches this address"}, and only while a master has this address.`),
    buttons(button(label, () => save("kairos-direct.kubeconfig", config))),
  ];
}
