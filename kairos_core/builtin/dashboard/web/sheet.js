// Provides the one dialog in which every action happens, and asks for the API token.
import { get, hasToken, setToken } from "./api.js";
import { $, copyable, h } from "./dom.js";
import { sentence } from "./words.js";

const sheet = $("sheet");
sheet.addEventListener("mousedown", (event) => { if (event.target === sheet) close(); });
sheet.addEventListener("close", () => { if (!sheet.open) sheet.replaceChildren(); }); // secrets do not stay in the page

export const close = () => sheet.close();
export const button = (label, onclick, kind) => h("button", { type: "button", class: kind, onclick }, label);
export const command = (text) => h("p", { class: "command" }, copyable(text));
export const hint = (...content) => h("p", { class: "hint" }, ...content);

export function open(title, ...content) {
  const cross = h("button", { type: "button", class: "close", "aria-label": "Close", onclick: close }, "×");
  const heading = h("h2", { id: "sheet-title", tabindex: -1 }, title);
  sheet.replaceChildren(h("div", { class: "inside" }, h("div", { class: "top" }, heading, cross), ...content));
  if (!sheet.open) sheet.showModal();
  (sheet.querySelector("input") ?? heading).focus();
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

export function askToken(refusal, then, warning) {
  const input = h("input", { type: "password", required: true, pattern: "\\s*[\\w\\-]+\\s*", autocomplete: "off", "aria-label": "API token" });
  open("This needs the API token",
    warning && h("p", { class: "warn", role: "alert" }, warning),
    h("p", null, "To get the token, run this on the machine that serves this page:"),
    command(refusal.command),
    form(input, "Continue", () => { setToken(input.value); return then(); }));
}

/** Asks before an action that cannot be undone. */
export function confirm(title, consequence, label, act) {
  open(title, h("p", null, consequence), h("p", { class: "buttons" }, button("Cancel", close), button(label, () => attempt(act), "danger")));
}

/** Resolves to true if the network accepts only signed orders. The dashboard cannot sign, so it then shows commands. */
export const needsSignature = () => get("orders").then(({ operator }) => Boolean(operator), () => false);
export const SIGNED = "This network accepts only signed orders. Run this on the machine with the operator key:";

export function save(name, content) {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}
