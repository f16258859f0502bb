// The dialog that downloads the kubeconfig.
import { text } from "./api.js";
import { attempt, button, buttons, command, hint, open, save } from "./dialog.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";

const MERGE = "kairos get-kubeconfig --merge";

export const openKubeconfig = () => attempt(async () => {
  const config = await text("kubeconfig").catch((error) => {
    if (error.code === "sign_in") return void open("Sign in first", h("p", null, sentence(error.message)), command("kairos dashboard"));
    if (error.code !== "no_kubeconfig") throw error;
    open("No kubeconfig here yet", h("p", null, sentence(error.message)), error.command && command(error.command));
  });
  if (!config) return;
  const server = config.match(/server: (\S+)/)?.[1];
  const saveDirect = () => attempt(async () => save("kairos.kubeconfig", await text("kubeconfig?direct=true")));
  const isLocal = server?.startsWith("https://127.0.0.1:");
  open("Kubeconfig",
    h("p", null, "Anyone who has this file is an administrator of the cluster. Its server is ", h("code", null, server), "."),
    isLocal && hint("That address follows the live masters, and works on machines that run an agent or a bridge."),
    buttons(button("Save the file", () => save("kairos.kubeconfig", config), "main"), isLocal && button("Save for another machine", saveDirect)),
    hint("Or add it to kubectl's configuration:"), command(MERGE));
});
