"use strict";

// Shows changes without a reload. Only the content is replaced. The focus, open parts and scrolled
// output stay as they are.

const main = document.querySelector("main[data-live]");
const away = document.getElementById("away");
const announcement = document.getElementById("announcement");

// The shortest pause between two requests, in milliseconds.
const PAUSE = 2000;

// The header ETag of the newest answer.
let seen = "";

// The coordinator sends times in UTC. They stay in the attribute `datetime`, and in the tooltip.
function showLocalTimes() {
  for (const time of document.querySelectorAll("time[datetime]:not([title])")) {
    const dateStyle = time.textContent === time.dateTime ? "medium" : undefined;
    time.title = time.dateTime;
    time.textContent = new Date(time.dateTime).toLocaleString([], { dateStyle, timeStyle: "medium" });
  }
}

function replaceWith(next) {
  const focused = document.activeElement?.id;
  const open = new Map([...main.querySelectorAll("details[id]")].map((part) => [part.id, part.open]));
  const scrolled = new Map([...main.querySelectorAll("pre[id]")].map((part) => [part.id, part.scrollTop]));
  const heading = () => main.querySelector("h1")?.textContent;
  const before = heading();
  main.replaceChildren(...next.querySelector("main").childNodes);
  away.replaceChildren(...next.getElementById("away").childNodes);
  document.title = next.title;
  showLocalTimes();
  for (const [id, wasOpen] of open) {
    const part = document.getElementById(id);
    if (part) part.open = wasOpen;
  }
  for (const [id, top] of scrolled) {
    document.getElementById(id)?.scrollTo(0, top);
  }
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  if (heading() !== before) announcement.textContent = heading();
}

async function look() {
  const answer = await fetch(location.href, { headers: { "If-None-Match": seen } });
  away.hidden = answer.ok || answer.status === 304;
  if (answer.status === 304) return;
  // The session has ended: the reload shows how to sign in again.
  if (answer.redirected) return location.reload();
  if (!answer.ok) return;
  seen = answer.headers.get("ETag") ?? "";
  const next = new DOMParser().parseFromString(await answer.text(), "text/html");
  // Keep text that the visitor has selected, because they may want to copy it.
  if (getSelection().isCollapsed) replaceWith(next);
  else seen = "";
}

async function follow() {
  const started = performance.now();
  if (!document.hidden) {
    try {
      await look();
    } catch {
      away.hidden = false;
    }
  }
  // The page waits longer after a slow answer, such as the answer for a large cluster.
  setTimeout(follow, Math.max(PAUSE, 10 * (performance.now() - started)));
}

showLocalTimes();
if (main) setTimeout(follow, PAUSE);
