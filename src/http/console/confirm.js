// The dialog that asks before a value is replaced or deleted.

import { byId, clipped, say } from "./dom.js";

const SHOWN = 300;

// Resolves the promise of the open confirmation dialog.
let asked = null;

function answered(yes) {
  const tell = asked;
  asked = null;
  tell?.(yes);
}

byId("sure").addEventListener("close", () => {
  // The close event may arrive after the next dialog has opened.
  if (!byId("sure").open) answered(byId("sure").returnValue === "yes");
});

export function sure(question, text, verb) {
  answered(false);
  const dialog = byId("sure");
  say(byId("sure-title"), question);
  say(byId("sure-text"), clipped(text, SHOWN));
  say(byId("sure-yes"), verb);
  dialog.returnValue = "no";
  dialog.showModal();
  return new Promise((tell) => {
    asked = tell;
  });
}
