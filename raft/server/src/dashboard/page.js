// The polling interval, in milliseconds.
const POLL_INTERVAL_MS = 3000;

const byId = (id) => document.getElementById(id);
const number = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

// Creates an element. The contents come from logs and users, so they are always set as text, never as HTML.
function element(tag, properties = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name === "label") made.dataset.label = value;
    else made[name] = value;
  }
  made.append(...children.filter((child) => child !== null && child !== undefined));
  return made;
}

const name = (node) => `n${node}`;

function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  const value = count / 2 ** (10 * power);
  return `${value < 10 && power > 0 ? value.toFixed(1) : Math.round(value)} ${units[power]}`;
}

function duration(ms) {
  const seconds = Math.round(ms / 1000);
  const [days, hours, minutes] = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60];
  if (days > 0) return `${days} d ${hours} h`;
  if (hours > 0) return `${hours} h ${minutes} min`;
  return minutes > 0 ? `${minutes} min` : `${seconds} s`;
}

function clock(ms) {
  const [time, now] = [new Date(ms), new Date()];
  const day = time.toDateString() === now.toDateString() ? "" : `${time.toLocaleDateString("en", { month: "short", day: "numeric" })} `;
  return day + time.toLocaleTimeString("en", { hour12: false });
}

// Shows the health as computed by the server, so that the page always agrees with `quorate status`.
function showHealth({ health: { fault_tolerance, problems }, summary, is_starting, is_outdated }) {
  if (is_starting || is_outdated) showVerdict("unknown", `${summary}.`, []);
  else if (fault_tolerance === null) showVerdict("bad", `${summary}.`, problems);
  else if (problems.length > 0) showVerdict("fair", `Needs attention. ${summary}.`, problems);
  else showVerdict("good", `Healthy. ${summary}.`, problems);
}

function showVerdict(grade, text, problems) {
  byId("verdict").className = grade;
  // Screen readers announce the text each time it is set, so set it only when it changes.
  if (byId("verdict-text").textContent !== text) byId("verdict-text").textContent = text;
  byId("problems").replaceChildren(...problems.map((line) => element("li", {}, line)));
  document.title = `${{ fair: "▲ ", bad: "■ " }[grade] ?? ""}Quorate`;
}

function table(id, headings, rows) {
  const title = ([text, className]) => element("th", { scope: "col", className: className || "" }, text);
  byId(id).replaceChildren(
    element("thead", {}, element("tr", {}, ...headings.map(title))),
    element("tbody", {}, ...rows.map((cells) => element("tr", {}, ...cells))),
  );
}

function showServers(view) {
  const members = view.servers[view.leader]?.main.members ?? [];
  const headings = [["Server"], ["Role"], ["Behind", "number"], ["Committed", "number"], ["Applied", "number"], ["Log", "number"], ["Free disk", "number"], ["Uptime", "number"]];
  const cell = (column, text, note) =>
    element("td", { className: "number", label: headings[column][0] }, text, note ? element("span", { className: "faint" }, note) : null);
  const rows = Object.entries(view.addresses).map(([id, address]) => {
    const server = view.servers[id];
    const title = element("th", { scope: "row" }, name(id), element("span", { className: "faint" }, address || "no address"));
    const [style, role] = server ? [server.main.role, server.main.role] : view.is_starting || view.is_outdated ? ["start", "not asked yet"] : ["down", "not responding"];
    const badge = element("span", { className: `badge ${style}` }, isStale ? `was ${role}` : role);
    const note = server ? element("span", { className: "faint" }, `term ${server.main.term}`) : null;
    const state = element("td", { label: "Role" }, badge, note);
    if (!server) return [title, state];
    const progress = members.find((member) => member.id === server.id)?.progress;
    return [
      title,
      state,
      cell(2, number.format(view.health.behind[id]), { probe: "probing", snapshot: "receiving a snapshot" }[progress]),
      cell(3, number.format(server.main.committed)),
      cell(4, number.format(server.main.applied)),
      cell(5, bytes(server.log_bytes), `${bytes(server.allocated_bytes)} allocated`),
      cell(6, server.free_bytes === null ? "unknown" : bytes(server.free_bytes)),
      cell(7, duration(server.uptime_ms), `version ${server.library_version}`),
    ];
  });
  table("servers", headings, rows);
}

function showGroups(view) {
  byId("groups-section").hidden = view.group_count === 0;
  const rest = view.group_count - view.groups.length;
  byId("groups-title").textContent = `Groups: ${number.format(view.group_count)}`;
  const rows = view.groups.map((group) => [
    element("th", { scope: "row" }, group.name),
    element("td", { label: "Leader" }, group.leader ? name(group.leader) : group.applied === null ? "unknown" : "none", group.is_moving ? element("span", { className: "badge warning" }, "moving") : null),
    element("td", { label: "Replicas on" }, group.servers.map(name).join(", ")),
    element("td", { label: "Entries applied", className: "number" }, group.applied === null ? "–" : number.format(group.applied)),
  ]);
  if (rest > 0) rows.push([element("td", { colSpan: 4, className: "faint" }, `and ${number.format(rest)} more with less activity`)]);
  table("groups", [["Group"], ["Leader"], ["Replicas on"], ["Entries applied", "number"]], rows);
}

const FILTERS = {
  all: () => true,
  warnings: (event) => ["warning", "error", "resolved"].includes(event.kind),
  change: (event) => ["election", "follow", "membership", "start"].includes(event.kind),
};

// The number of events shown initially.
let eventsMax = 20;

function showEvents(view) {
  const events = view.events.map(([event, servers]) => ({ ...event, servers })).filter(FILTERS[document.querySelector("#filter input:checked").value]).reverse();
  const items = events.slice(0, eventsMax).map((event) =>
    element("li", {},
      element("time", { dateTime: new Date(event.clock_ms).toISOString() }, clock(event.clock_ms)),
      element("span", { className: `badge ${event.kind}` }, event.kind),
      element("span", { className: "text" }, event.text),
      element("span", { className: "faint" }, event.servers.sort().map(name).join(" ")),
    ));
  const silent = Object.keys(view.unreachable).map(name);
  byId("events-note").textContent = silent.length > 0 ? `Some events of ${silent.join(", ")} may be missing.` : "";
  byId("events").replaceChildren(...(items.length > 0 ? items : [element("li", {}, "No events yet.")]));
  byId("older").hidden = events.length <= eventsMax;
  byId("older").textContent = `Show ${events.length - eventsMax} older`;
}

let view = null;
let lastResponseAt = Date.now();
// Whether the last request failed, so that `view` is out of date.
let isStale = false;

function show() {
  byId("updated").textContent = `as of ${clock(lastResponseAt)}`;
  const own = view.servers[view.own];
  byId("cluster").textContent = `cluster ${own?.cluster ?? ""}, state version ${own?.main.state_version ?? "unknown"}, seen by ${name(view.own)}`;
  showServers(view);
  showPlots(view);
  showGroups(view);
  showEvents(view);
}

async function update() {
  try {
    const response = await fetch("/view.json", { signal: AbortSignal.timeout(2 * POLL_INTERVAL_MS) });
    if (!response.ok) throw new Error(response.statusText);
    view = await response.json();
    lastResponseAt = Date.now();
    isStale = false;
  } catch {
    isStale = true;
  }
  setTimeout(update, POLL_INTERVAL_MS);
  document.body.classList.toggle("stale", isStale);
  if (isStale) showVerdict("bad", `This server has not responded for ${duration(Date.now() - lastResponseAt)}. Try another server's dashboard.`, []);
  else showHealth(view);
  if (view) show();
}

byId("filter").addEventListener("change", () => view && showEvents(view));
byId("older").addEventListener("click", () => {
  eventsMax = Infinity;
  showEvents(view);
});
addEventListener("resize", () => view && showPlots(view));
update();
