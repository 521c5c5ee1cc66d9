// The buttons of the page, and the dialog with which it asks before something is lost.

import { say } from "./cards.js";

/** @type {(id: string) => any} */
export const byId = (id) => document.getElementById(id);

/**
 * Enables or disables a button. The attribute `disabled` would take the keyboard focus away from it.
 *
 * @param {HTMLButtonElement} button
 * @param {boolean} isEnabled
 */
export function setEnabled(button, isEnabled) {
  button.ariaDisabled = String(!isEnabled);
}

/**
 * Calls `action` for each click while the button is enabled.
 *
 * @param {HTMLButtonElement} button
 * @param {() => unknown} action
 */
export function onClick(button, action) {
  button.addEventListener("click", () => {
    if (button.ariaDisabled !== "true") action();
  });
}

/**
 * Asks a question, and returns whether the user has clicked on the button with the `verb`.
 *
 * @param {string} question
 * @param {string} verb
 * @param {...Node} details
 * @returns {Promise<boolean>}
 */
export async function confirmed(question, verb, ...details) {
  const dialog = byId("confirm");
  say("question", question);
  say("yes", verb);
  byId("details").replaceChildren(...details);

  dialog.returnValue = "";
  dialog.showModal();
  await new Promise((resume) => dialog.addEventListener("close", resume, { once: true }));

  byId("details").replaceChildren();
  return dialog.returnValue === "yes";
}

onClick(byId("yes"), () => byId("confirm").close("yes"));
onClick(byId("no"), () => byId("confirm").close());
