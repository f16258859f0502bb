// Shows advice with a copy button in the place of each command.
import { copyable, h } from "./dom.js";

const PLAIN_COMMAND = /^(?:kairos|kubectl|timedatectl|journalctl|systemctl|ip) [\w ./=:@+,-]+$/; // users paste it into a shell, so it has no metacharacters

/** Returns the parts of a text. Of its `commands`, the plain ones get a button. Other text in backticks becomes code. */
export function advice(text, commands = []) {
  const plain = commands.filter((each) => PLAIN_COMMAND.test(each)).sort((a, b) => b.length - a.length);
  const pattern = new RegExp(`(${["`[^`]+`", ...plain.map((each) => each.replace(/[.+]/g, "\\$&"))].join("|")})`);
  return text.split(pattern).map((part, index) => {
    if (index % 2 === 0) return part;
    const code = part.replaceAll("`", "");
    return plain.includes(code) ? copyable(code) : h("code", null, code);
  });
}
