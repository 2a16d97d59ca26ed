// View state, mouse and keyboard handling, and search.

const model = buildModel(JSON.parse(document.getElementById("data").textContent));
const layout = new Layout(model);
const view = {
  /** The time-axis position at the top of the diagram. */
  top: 0,
  /** Pixels per time-axis unit. */
  scale: ROW,
  /** The horizontal scroll offset, in pixels. */
  aside: 0,
  /** The selected record and the hovered message. */
  selected: null,
  hovered: null,
  /** The records that the search has found. */
  matches: [],
};
const element = (id) => document.getElementById(id);
const canvas = element("canvas");
const diagram = new Diagram(canvas, layout, view);
const overview = new Overview(element("map"), diagram);
const list = new List(element("list"), layout, view, (order) => select(order));

// Drawing, at most once per frame.

let isPlanned = false;
function draw() {
  if (isPlanned) return;
  isPlanned = true;
  requestAnimationFrame(() => {
    isPlanned = false;
    diagram.draw();
    overview.draw();
    list.draw();
  });
}

/** Moves the diagram, and the list with it. */
function moveTo(top) {
  view.top = Math.max(layout.isTrueToTime ? -20 / view.scale : 0, Math.min(top, layout.end));
  element("tip").hidden = true;
  const row = layout.isTrueToTime ? layout.rows[layout.orderAt(view.top)] : view.top;
  if (Math.abs(list.top - row) * ROW >= 1) {
    isListMoved = true;
    list.top = row;
  }
  draw();
}

/** Set when the diagram scrolls the list, so that the scroll event does not move the diagram again. */
let isListMoved = false;
list.element.addEventListener("scroll", () => {
  // The browser forgets the position of a list that is hidden.
  if (!element("story").hidden) return;
  if (isListMoved) isListMoved = false;
  else {
    const row = Math.min(list.top, layout.shown.length - 1);
    view.top = layout.isTrueToTime ? layout.places[layout.shown[Math.floor(row)]] ?? 0 : row;
  }
  draw();
});

/** Scrolls a record into view if needed. `part` is its target position as a fraction of the viewport. */
function reveal(order, part = 0.4) {
  const seen = Math.min(diagram.span, layout.isTrueToTime ? Infinity : list.element.clientHeight / ROW);
  const depth = layout.places[order] - view.top;
  const isInList = Math.abs(layout.rows[order] - list.top - list.count / 2) < list.count / 2 - 2;
  if (depth < seen * 0.06 || depth > seen * 0.9 || !isInList) moveTo(layout.places[order] - seen * part);
}

function select(order, part) {
  if (order === null || !model.records[order]) return;
  view.selected = order;
  history.replaceState(null, "", `#${order}`);
  showRecord(order);
  reveal(order, part);
  draw();
}

/** Zooms around the vertical position `y`. */
function zoom(factor, y = HEAD + (diagram.height - HEAD) * 0.4) {
  const place = diagram.placeAt(y);
  const whole = (diagram.height - HEAD) / (layout.end + 1);
  const largest = layout.isTrueToTime ? 2 : 60;
  view.scale = Math.max(Math.min(whole, largest), Math.min(view.scale * factor, largest));
  moveTo(place - (y - HEAD) / view.scale);
}

/** Switches the time axis between one step per record and linear time. */
function setTrueToTime(is) {
  const order = view.selected ?? layout.orderAt(view.top + diagram.span * 0.4);
  layout.isTrueToTime = is;
  layout.rebuild();
  // On the linear time axis, fit about 50 ms into the diagram.
  view.scale = is ? (diagram.height - HEAD) / 50_000 : ROW;
  element("time").textContent = is ? "time: linear" : "time: steps";
  moveTo(layout.places[order] - diagram.span * 0.4);
}

/** Recomputes the layout after a filter change. */
function relayout() {
  const order = view.selected ?? layout.orderAt(view.top);
  const depth = (layout.places[order] ?? 0) - view.top;
  layout.rebuild();
  find(element("search").value, false);
  moveTo((layout.places[order] ?? 0) - depth);
}

// Search.

/** Finds the shown records that contain all of these words. */
function find(text, jumps) {
  const words = text.toLowerCase().split(/\s+/).filter((word) => word !== "");
  const contains = (order) => {
    const { node, line } = model.records[order];
    const all = `${node === undefined ? "" : `${node} `}${line}`.toLowerCase();
    return words.every((word) => all.includes(word));
  };
  view.matches = words.length === 0 ? [] : layout.shown.filter(contains);
  if (jumps && view.matches.length > 0) {
    const next = lowerBound(view.matches, view.selected ?? layout.orderAt(view.top));
    select(view.matches[next % view.matches.length]);
  }
  showMatches(words.length > 0);
  draw();
}

function showMatches(isSearching) {
  const { matches, selected } = view;
  const isAtOne = selected !== null && isAmong(matches, selected);
  const place = isAtOne ? `${lowerBound(matches, selected) + 1} of ` : "";
  const found = matches.length === 0 ? "no matches" : `${place}${matches.length}`;
  element("matches").textContent = isSearching ? found : "";
}

/** Selects the next or previous match. */
function step(direction) {
  const { matches } = view;
  if (matches.length === 0) return;
  const here = view.selected ?? -1;
  const next = direction > 0 ? lowerBound(matches, here + 1) : lowerBound(matches, here) - 1;
  select(matches[(next + matches.length) % matches.length]);
  showMatches(true);
}

// Buttons and keys.

function toViolation() {
  const last = model.records.findLast(({ kind }) => kind === "violation");
  // Place the violation near the bottom to show the events leading up to it.
  if (last) select(last.order, 0.8);
}

/** Adds a filter button that toggles `name` in `set`. */
function toggle(parent, set, name, text, color, count) {
  const dot = node("span");
  dot.className = "dot";
  dot.style.background = color;
  const button = node("button", dot, text, node("small", `${count}`));
  const show = () => button.setAttribute("aria-pressed", set.has(name));
  button.addEventListener("click", () => {
    if (!set.delete(name)) set.add(name);
    show();
    relayout();
  });
  show();
  parent.append(button);
}

function makeButtons() {
  const counts = new Map();
  for (const { kind, node: at } of model.records) {
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
    counts.set(at, (counts.get(at) ?? 0) + 1);
  }
  for (const [kind, text] of Object.entries(KINDS)) {
    if (counts.has(kind)) {
      const color = `var(--${kind === "fault" ? "fault-edge" : kind})`;
      toggle(element("kinds"), layout.kinds, kind, text, color, counts.get(kind));
    }
  }
  for (const id of model.nodes) {
    toggle(element("nodes"), layout.nodes, id, id, "var(--text)", counts.get(id) ?? 0);
  }
}

const KEYS = {
  "+": () => zoom(1.4),
  "=": () => zoom(1.4),
  "-": () => zoom(1 / 1.4),
  "t": () => setTrueToTime(!layout.isTrueToTime),
  "/": () => element("search").select(),
  "n": () => step(1),
  "N": () => step(-1),
  "v": toViolation,
  "?": showWhole,
  "Escape": showWhole,
  "Home": () => moveTo(0),
  "End": () => moveTo(layout.end - diagram.span * 0.9),
  "ArrowDown": () => selectBeside(1),
  "ArrowUp": () => selectBeside(-1),
  "PageDown": () => moveTo(view.top + diagram.span * 0.9),
  "PageUp": () => moveTo(view.top - diagram.span * 0.9),
};

function selectBeside(direction) {
  if (view.selected === null) return select(layout.shown[Math.floor(list.top)]);
  const row = lowerBound(layout.shown, view.selected) + direction;
  select(layout.shown[Math.max(0, Math.min(row, layout.shown.length - 1))]);
}

document.addEventListener("keydown", (event) => {
  if (!element("story").hidden) return;
  const isTyping = event.target === element("search");
  if (isTyping && event.key === "Enter") step(event.shiftKey ? -1 : 1);
  else if (isTyping && event.key === "Escape") event.target.blur();
  else if (!isTyping && !event.ctrlKey && !event.metaKey && !event.altKey && KEYS[event.key]) KEYS[event.key]();
  else return;
  event.preventDefault();
});

element("search").addEventListener("input", ({ target }) => find(target.value, true));
element("previous").addEventListener("click", () => step(-1));
element("next").addEventListener("click", () => step(1));
element("time").addEventListener("click", () => setTrueToTime(!layout.isTrueToTime));
element("in").addEventListener("click", () => zoom(1.4));
element("out").addEventListener("click", () => zoom(1 / 1.4));
element("violation").addEventListener("click", toViolation);
element("about").addEventListener("click", showWhole);

// Mouse.

canvas.addEventListener("wheel", (event) => {
  event.preventDefault();
  if (event.ctrlKey || event.metaKey) zoom(Math.exp(-event.deltaY / 300), event.offsetY);
  else {
    moveAside(view.aside + event.deltaX + (event.shiftKey ? event.deltaY : 0));
    if (!event.shiftKey) moveTo(view.top + event.deltaY / view.scale);
  }
}, { passive: false });

function moveAside(aside) {
  const most = diagram.column * layout.columns.length - (diagram.right - diagram.left);
  view.aside = Math.max(0, Math.min(aside, most));
}

let dragged = null;
canvas.addEventListener("pointerdown", ({ offsetX: x, offsetY: y, pointerId }) => {
  dragged = { x, y, hasMoved: false };
  canvas.setPointerCapture(pointerId);
  canvas.focus();
});
canvas.addEventListener("pointermove", ({ offsetX: x, offsetY: y }) => {
  if (!dragged) return point(x, y);
  dragged.hasMoved ||= Math.hypot(x - dragged.x, y - dragged.y) > 3;
  if (!dragged.hasMoved) return;
  canvas.classList.add("dragged");
  moveAside(view.aside - (x - dragged.x));
  moveTo(view.top - (y - dragged.y) / view.scale);
  Object.assign(dragged, { x, y });
});
canvas.addEventListener("pointerup", ({ offsetX: x, offsetY: y }) => {
  canvas.classList.remove("dragged");
  const target = dragged?.hasMoved ? null : diagram.targetAt(x, y);
  dragged = null;
  if (target) select(target.record);
});
canvas.addEventListener("pointerleave", () => point(-100, -100));

/** Updates the tooltip for the pointer position. */
function point(x, y) {
  const target = diagram.targetAt(x, y);
  const tip = element("tip");
  const message = target?.message ?? null;
  if (message !== view.hovered) {
    view.hovered = message;
    draw();
  }
  canvas.classList.toggle("pointing", target !== null);
  tip.hidden = target === null;
  if (!target) return;
  const record = model.records[target.record];
  const delivery = message ? `#${message.number}: ${message.delivery}` : `${seconds(record.at)} s`;
  tip.replaceChildren(record.line, node("div", delivery));
  tip.style.left = `${Math.max(4, Math.min(x + 14, diagram.width - tip.offsetWidth - 8))}px`;
  tip.style.top = `${Math.min(y + 14, diagram.height - tip.offsetHeight - 8)}px`;
}

const goOnMap = ({ offsetY, buttons }) => {
  if (buttons & 1) moveTo(overview.placeAt(offsetY) - diagram.span / 2);
};
element("map").addEventListener("pointerdown", goOnMap);
element("map").addEventListener("pointermove", goOnMap);

// Initialization.

function begin() {
  const { violation, records, seed, profile, servers, story } = model;
  const where = violation && violation.node !== null ? ` on ${violation.node}` : "";
  const broken = violation && `${violation.guarantee} is violated${where}: ${violation.message}`;
  document.title = violation ? `${violation.guarantee}, seed ${seed}` : `seed ${seed}`;
  document.querySelector("h1").textContent = broken ?? "No guarantee was violated";
  document.querySelector("header").classList.toggle("broken", violation !== null);
  const time = seconds(records.at(-1)?.at ?? 0);
  const faults = model.faults.length === 0 ? "no faults" : counted(model.faults.length, "fault");
  const planned = `${counted(servers, "server")}, ${faults}`;
  const earlier = model.left_out > 0 ? `; ${model.left_out} earlier ones are in trace.txt` : "";
  const sizes = `${planned}, ${time} s, ${records.length} records${earlier}`;
  document.querySelector("#verdict p").textContent = `seed ${seed}, ${profile}, ${sizes}`;
  element("violation").hidden = violation === null;
  element("time").textContent = "time: steps";
  makeButtons();
  new ResizeObserver(draw).observe(canvas);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
    diagram.readColors();
    draw();
  });
  diagram.resize();
  showWhole();
  const named = Number(location.hash.slice(1));
  const isLinked = location.hash.length > 1 && records[named] !== undefined;
  if (isLinked) select(named);
  else toViolation();
  if (story) {
    document.querySelector("nav").hidden = false;
    showStory(false);
    setShowsStory(!isLinked);
  }
}

function counted(count, thing) {
  return `${count} ${thing}${count === 1 ? "" : "s"}`;
}

/** Switches between the story and the diagram. */
function setShowsStory(is) {
  element("story").hidden = !is;
  element("tools").hidden = is;
  document.querySelector("main").hidden = is;
  element("to-story").setAttribute("aria-current", is);
  element("to-messages").setAttribute("aria-current", !is);
  if (is) return history.replaceState(null, "", location.pathname);
  diagram.resize();
  moveTo(view.selected === null ? 0 : layout.places[view.selected] - diagram.span * 0.8);
}

element("to-story").addEventListener("click", () => setShowsStory(true));
element("to-messages").addEventListener("click", () => setShowsStory(false));

begin();
