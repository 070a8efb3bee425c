"use strict";
// The page works without this script, which only keeps it up to date.
const link = document.getElementById("link");
let due = false, busy = false;

async function refresh() {
  if (busy) { due = true; return; }
  busy = true;
  try {
    const answer = await fetch(location.href, {headers: {Accept: "text/html"}});
    if (!answer.ok) throw new Error(answer.status);
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    for (const part of fresh.querySelectorAll("[data-live]")) update(part);
    // Screen readers announce this element, so it follows the title, which rarely changes.
    link.textContent = document.title === fresh.title ? "live" : fresh.title;
    document.title = fresh.title;
  } catch {
    link.textContent = "no answer from failoverd; retrying";
  }
  busy = false;
  if (due) { due = false; setTimeout(refresh, 250); }
}

// Replace a part only if it has changed, to preserve the focus and the reading position.
function update(part) {
  const current = document.getElementById(part.id);
  if (!current) return;
  const open = new Set([...current.querySelectorAll("details[open]")].map(section => section.id));
  for (const section of part.querySelectorAll("details")) if (open.has(section.id)) section.open = true;
  if (current.outerHTML === part.outerHTML) return;
  const focused = current.contains(document.activeElement) ? document.activeElement.id : "";
  current.replaceWith(part);
  if (focused) document.getElementById(focused)?.focus();
}

// The clipboard needs HTTPS or localhost. Elsewhere, the button selects the command.
document.body.classList.add("scripted");
document.addEventListener("click", event => {
  if (!event.target.classList.contains("copy")) return;
  const command = event.target.previousElementSibling;
  getSelection().selectAllChildren(command);
  navigator.clipboard?.writeText(command.textContent).catch(() => {});
});

const source = new EventSource("/api/v1/events");
source.addEventListener("step", refresh);
source.addEventListener("open", refresh);
source.addEventListener("error", () => { link.textContent = "connection lost; retrying"; });
setInterval(refresh, 2000);
