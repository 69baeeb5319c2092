// This script adds comfort to the forms of actions.html, which also work without it.
"use strict";

// openForms returns the forms that the visitor is working on. page.js never changes them.
function openForms() {
  const isEdited = field => field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;
  return [...document.querySelectorAll("form[method=post][id]")].filter(form => {
    const isInUse = [...form.querySelectorAll("input, textarea")].some(field => field === document.activeElement || isEdited(field));
    return isInUse || form.matches("[data-open]") || form.querySelector("[open], [aria-busy]") !== null;
  });
}

(() => {
  addEventListener("formdata", event => {
    if (event.target.method === "post") event.formData.set("zone", Intl.DateTimeFormat().resolvedOptions().timeZone ?? "");
  }, true);

  // copyYAML gets the manifest from the server, shows it, and copies it. Safari allows that only if it begins during the tap.
  async function copyYAML(form, button) {
    const body = new URLSearchParams(new FormData(form, button));
    const manifest = fetch(location.href, {method: "POST", body}).then(async response => {
      const text = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("yaml")?.textContent;
      if (!text) throw new Error("the response has no manifest");
      document.getElementById("yaml").textContent = text;
      return new Blob([text], {type: "text/plain"});
    });
    const status = document.getElementById("copied");
    try {
      await navigator.clipboard.write([new ClipboardItem({"text/plain": manifest})]);
      status.textContent = "Copied.";
    } catch {
      // If the server has refused the form, an ordinary request shows why.
      await manifest.then(() => status.textContent = "Select the text below to copy it.", () => {
        button.ariaBusy = "true";
        form.requestSubmit(button);
      });
    }
  }

  addEventListener("submit", event => {
    const button = event.submitter;
    if (event.target.method !== "post" || !button) return;
    if (button.value === "check-yaml" && !button.ariaBusy) {
      event.preventDefault();
      copyYAML(event.target, button);
    } else {
      button.ariaBusy = "true";
    }
  });

  // The button "Back" can bring back a page whose form was just sent.
  addEventListener("pageshow", () => document.querySelectorAll("[aria-busy]").forEach(button => button.ariaBusy = null));
})();
