// The buttons that export and import keys, in the format of the commands.

import { make, say, sayFailure } from "./dom.js";
import { exported } from "./export.js";
import { imported } from "./import.js";

// The size limit of a file, since the browser holds it in memory.
const LARGEST = 256 * 2 ** 20;

// The buttons below the keys of a prefix. `changed` is called after an import.
export function copies(prefix, changed) {
  const note = make("span", { id: "copied", class: "quiet", role: "status" });
  const run = async (work, what) => {
    try {
      const { text, isIncomplete } = await work(what, LARGEST, (progress) => say(note, progress));
      (isIncomplete ? sayFailure : say)(note, text);
    } catch (error) {
      sayFailure(note, "Stopped: " + error.message);
    }
  };
  const file = make("input", { id: "import-file", type: "file", hidden: true });
  file.addEventListener("change", async () => {
    await run(imported, file.files[0]);
    file.value = "";
    changed();
  });
  return make("div", { class: "line" },
    make("button", { id: "export", type: "button", onclick: () => run(exported, prefix) }, "Export these keys"),
    make("button", { type: "button", onclick: () => file.click() }, "Import a file"),
    file, note);
}
