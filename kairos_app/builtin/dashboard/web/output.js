// The output of a command, with a status line below it.
import { h, setText } from "./dom.js";

const MAX_LINES = 2000; // older lines are dropped

export class Output {
  constructor(label) {
    // Screen readers announce the status, but not each line.
    this.lines = h("div", { class: "output", role: "log", "aria-live": "off", "aria-label": label, tabindex: 0 });
    this.status = h("p", { class: "status", role: "status" });
    this.elements = [this.lines, this.status];
  }

  setStatus(tone, text) {
    this.status.dataset.tone = tone;
    setText(this.status, text);
  }

  /** Shows the events of a command from its start, and resolves to the last one. Rejects if the stream breaks. */
  async follow(events, onState) {
    for await (const event of events) {
      if (event.command) this.lines.replaceChildren(h("div", { class: "none" }, `$ ${event.command}`));
      if (event.lines) this.#append(event.lines);
      if (event.state) onState?.(event);
      if ("exit" in event) return event;
    }
    throw new Error("the bridge has closed the connection");
  }

  #append(texts) {
    const { lines } = this, isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 24;
    lines.append(...texts.slice(-MAX_LINES).map((text) => h("div", null, text.replaceAll("\t", "  ") || " ")));
    while (lines.childElementCount > MAX_LINES) lines.firstElementChild.remove();
    if (isAtEnd) lines.scrollTop = lines.scrollHeight;
  }
}
