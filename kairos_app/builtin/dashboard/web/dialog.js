// Provides the one dialog in which every action happens, and asks for the API token.
import { get, hasToken, setToken } from "./api.js";
import { $, copyable, h, rescueFocus } from "./dom.js";
import { sentence } from "./format.js";

const dialog = $("dialog");
let lifetime = new AbortController(), askBeforeClosing = null;
dialog.addEventListener("mousedown", (event) => { if (event.target === dialog) close(); });
dialog.addEventListener("close", () => {
  if (dialog.open) return;
  if (askBeforeClosing) {
    dialog.showModal(); // browsers do not let a page refuse a repeated Escape
    return askBeforeClosing();
  }
  lifetime.abort();
  dialog.replaceChildren(); // secrets do not stay in the page
  rescueFocus();
});
addEventListener("beforeunload", (event) => { if (askBeforeClosing) event.preventDefault(); });

/** Part of every dialog. It says that the page is out of date, or not signed in. */
export const banner = h("p", { class: "banner", role: "status", hidden: true });

export const close = () => dialog.close();
export const button = (label, onclick, kind) => h("button", { type: "button", class: kind, onclick }, label);
export const command = (text) => h("p", { class: "command" }, copyable(text));
export const hint = (...content) => h("p", { class: "hint" }, ...content);
export const buttons = (...content) => h("p", { class: "buttons" }, ...content);
export const select = (labels, value) => h("select", null, Object.entries(labels).map(([each, label]) => h("option", { value: each, selected: each === value }, label)));

/** Opens the dialog, or replaces its content. Returns a signal that aborts when this content is closed or replaced. */
export function open(title, ...content) {
  lifetime.abort();
  lifetime = new AbortController();
  askBeforeClosing = null;
  const cross = h("button", { type: "button", class: "close", "aria-label": "Close", onclick: close }, "×");
  const heading = h("h2", { id: "dialog-title", tabindex: -1 }, title);
  dialog.replaceChildren(h("div", { class: "inside" }, h("div", { class: "top" }, heading, cross), banner, ...content));
  if (!dialog.open) dialog.showModal();
  (dialog.querySelector("input, select") ?? heading).focus();
  return lifetime.signal;
}

/** Builds a form that cannot be sent again while `submit` runs. */
export function form(fields, label, submit) {
  const send = h("button", { class: "main" }, label);
  return h("form", { onsubmit: async (event) => {
    event.preventDefault();
    send.disabled = true;
    await submit();
    send.disabled = false;
  } }, fields, send);
}

/** Runs an action; asks for the token if it is missing or outdated, and shows the agent's error message. */
export async function attempt(act) {
  const hadToken = hasToken();
  try {
    await act(); // also without a token: the error says where to find it
  } catch (error) {
    if (error.status === 401) askToken(error, () => attempt(act), hadToken && "That token is wrong or outdated: Kairos creates a new one at each start.");
    else open("The request failed", h("p", { role: "alert" }, sentence(error.message)), error.advice && hint(sentence(error.advice)));
  }
}

export function askToken(error, then, warning) {
  const input = h("input", { type: "password", required: true, pattern: "\\s*[\\w\\-]+\\s*", autocomplete: "off", "aria-label": "API token" });
  open("This needs the API token",
    warning && h("p", { class: "warn", role: "alert" }, warning),
    h("p", null, "To get the token, run this on the machine that serves this page:"),
    command(error.command),
    form(input, "Continue", () => { setToken(input.value); return then(); }));
}

/** Makes the open dialog ask before it closes, because it has the only copy of something. Returns a function that ends that. */
export function protect(question, label) {
  const release = () => {
    askBeforeClosing = null;
    prompt.remove();
  };
  const keep = button("Keep it open", () => {
    prompt.remove();
    $("dialog-title").focus();
  }, "main");
  const discard = button(label, () => {
    release();
    close();
  }, "danger");
  const prompt = h("div", { class: "question", role: "alert" }, h("p", null, question), buttons(keep, discard));
  askBeforeClosing = () => {
    banner.after(prompt);
    keep.focus();
  };
  return release;
}

/** Resolves to true if the network accepts only orders that are signed with the operator key. */
export const needsSignature = () => get("orders").then(({ operator }) => Boolean(operator), () => false);
export const SIGNED = "This network accepts only signed orders. Run this on the machine with the operator key:";

export function save(name, content) {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}
