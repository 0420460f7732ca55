"use strict";
const form = document.forms[0], list = document.querySelector("#lines"), more = document.querySelector("#more");
const error = document.querySelector("#error"), summary = document.querySelector("#summary");
const histogram = document.querySelector("#histogram");
const MAX_LIVE = 1000;
let shown = "";  // the query whose lines are on the page

async function get(path, parameters) {
  const response = await fetch(path + "?" + new URLSearchParams(parameters));
  const body = await response.json();
  if (response.ok) return body;
  const mark = "start" in body ? `${parameters.q}\n${" ".repeat(body.start)}${"^".repeat(body.end - body.start)} ` : "";
  throw new Error(mark + body.error);
}

function when(time) {
  const date = new Date(time);
  return date.toLocaleDateString([], {month: "short", day: "numeric"}) + " " + date.toLocaleTimeString("sv");
}

// Log content is always set through textContent, so it is never interpreted as HTML.
function show(line, withContext = true) {
  const item = document.querySelector("#line").content.cloneNode(true).firstElementChild;
  const text = (selector, value) => { item.querySelector(selector).textContent = value; };
  item.querySelector("summary").className = line.severity;
  item.dataset.id = line.id;
  item.dataset.arrival = line.arrival;
  text("time", when(line.arrival));
  text("b", line.host);
  text(".app", line.app);
  text(".message", line.message);
  const details = item.querySelector("details");
  details.addEventListener("toggle", () => update(() => open(line, item, withContext)), {once: true});
  return item;
}

async function open(line, item, withContext) {
  const {data, message, id, ...facts} = line;
  for (const [element, parameters] of Object.entries(data))
    for (const [name, value] of Object.entries(parameters)) facts[`${element} ${name}`] = value;
  for (const [name, value] of Object.entries(facts)) {
    if (value === "" || value === null || value === true) continue;
    const term = document.createElement("dt"), description = document.createElement("dd");
    term.textContent = name;
    description.textContent = value;
    item.querySelector("dl").append(term, description);
  }
  if (!withContext) return;
  const q = /[\p{L}\d]/u.test(line.host) ? `host:"${line.host.replaceAll('"', " ")}"` : "";
  const [after, before] = await Promise.all([get("search", {q, after: id, limit: 5}), get("search", {q, before: id, limit: 5})]);
  const around = [...after.reverse(), line, ...before].map(other => show(other, false));
  around[after.length].classList.add("here");
  item.querySelector("ol").append(...around);
}

function draw({start, minutes, bars, complete}) {
  const highest = Math.max(1, ...bars.map(bar => bar[0] + bar[1] + bar[2]));
  const total = bars.reduce((sum, bar) => sum + bar[0] + bar[1] + bar[2], 0);
  const ends = [0, bars.length].map(number => when(Date.parse(start) + number * minutes * 60000).slice(0, -3));
  summary.textContent = `${total.toLocaleString()} lines from ${ends[0]} to ${ends[1]}` + (complete ? "" : "; older ones are not counted");
  const focused = [...histogram.children].indexOf(document.activeElement);
  histogram.replaceChildren(...bars.map((bar, number) => {
    const from = new Date(Date.parse(start) + number * minutes * 60000), to = new Date(+from + minutes * 60000);
    const button = document.createElement("button");
    button.type = "button";
    button.tabIndex = number === bars.length - 1 ? 0 : -1;  // the arrow keys reach the others
    button.title = `${from.toLocaleString()}: ${bar[0]} errors, ${bar[1]} warnings, ${bar[2]} others`;
    button.setAttribute("aria-label", button.title);
    for (const n of bar) {
      const part = document.createElement("i");
      part.style.height = n ? `max(2px, ${100 * n / highest}%)` : "0";  // keep a single error visible
      button.append(part);
    }
    button.addEventListener("click", () => {
      const rest = form.q.value.replace(/(^|\s)(since|until):\S+/g, "").trim();
      search(`${rest} since:${from.toISOString()} until:${to.toISOString()}`.trim());
    });
    return button;
  }));
  histogram.children[Math.min(focused, bars.length - 1)]?.focus();
}

async function search(q, remember = true) {
  form.q.value = shown = q;
  if (remember) history.pushState(null, "", "?" + new URLSearchParams({q}));
  for (const part of [list, summary]) part.replaceChildren();
  more.hidden = true;
  await update(() => Promise.all([showOlder(), drawHistogram(q)]));
}

async function showOlder() {
  const q = shown, oldest = list.lastElementChild;
  const lines = await get("search", oldest ? {q, before: oldest.dataset.id} : {q});
  if (shown !== q || list.lastElementChild !== oldest) return;
  list.append(...lines.map(line => show(line)));
  await offerOlder();
}

// Responses are limited by size, so a short page does not mean that there are no more lines.
async function offerOlder() {
  const oldest = list.lastElementChild;
  const older = oldest ? await get("search", {q: shown, before: oldest.dataset.id, limit: 1}) : [];
  if (list.lastElementChild === oldest) more.hidden = !older.length;
}

async function drawHistogram(q) {
  const body = await get("histogram", {q});
  if (shown === q) draw(body);
}

async function update(change) {
  const q = shown;
  let problem = "";
  try {
    await change();
  } catch (thrown) {
    problem = thrown.message;
  }
  if (shown === q) error.textContent = problem;
}

async function follow(turn) {
  const q = shown, newest = list.firstElementChild;
  if (form.live.checked && !document.hidden) await update(async () => {
    const lines = await get("search", newest ? {q: `${q} since:${newest.dataset.arrival}`, limit: MAX_LIVE} : {q});
    if (shown !== q || list.firstElementChild !== newest) return;
    const known = lines.findIndex(line => line.id === newest?.dataset.id);
    if (known < 0) list.replaceChildren(...lines.map(line => show(line)));  // too many are new to show them all
    else list.prepend(...lines.slice(0, known).map(line => show(line)));
    while (list.children.length > MAX_LIVE) list.lastElementChild.remove();
    if (known !== 0) await offerOlder();
    if (!newest || turn % 10 === 0) await drawHistogram(q);
  });
  setTimeout(follow, 1000, turn + 1);
}

form.addEventListener("submit", event => { event.preventDefault(); search(form.q.value); });
more.addEventListener("click", () => update(showOlder));
histogram.addEventListener("keydown", ({key, target}) => {
  if (key === "ArrowLeft") target.previousElementSibling?.focus();
  if (key === "ArrowRight") target.nextElementSibling?.focus();
});
document.querySelector("#help").addEventListener("toggle", async event => {
  event.target.querySelector("pre").textContent = await (await fetch("help")).text();
}, {once: true});
const go = () => search(new URLSearchParams(location.search).get("q") ?? "", false);
window.addEventListener("popstate", go);
go();
follow(1);
