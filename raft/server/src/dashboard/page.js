// The polling interval, in milliseconds.
const POLL_INTERVAL_MS = 3000;

// Smaller differences between the servers' clocks are not mentioned. They may be due to a slow response.
const SKEW_MIN_MS = 3000;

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

// Like `replaceChildren`, but keeps the nodes that have not changed, so that selected text stays selected and screen
// readers do not repeat it. A node is matched by its `key` property, or else by its position.
function patch(parent, ...children) {
  const existing = new Map([...parent.childNodes].map((node, position) => [node.key ?? position, node]));
  const nodes = children.map((child, position) => {
    const node = typeof child === "string" ? new Text(child) : child;
    const key = node.key ?? position;
    const match = existing.get(key);
    if (!match?.cloneNode().isEqualNode(node.cloneNode())) return node;
    existing.delete(key);
    patch(match, ...node.childNodes);
    return match;
  });
  for (const node of [...parent.childNodes]) {
    if (!nodes.includes(node)) node.remove();
  }
  nodes.forEach((node, position) => {
    const current = parent.childNodes[position] ?? null;
    if (current !== node) parent.insertBefore(node, current);
  });
}

const faint = (text) => (text ? element("span", { className: "faint" }, text) : null);
const name = (node) => `n${node}`;
const names = (nodes) => nodes.map(name).join(", ");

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
  patch(byId("verdict-text"), text);
  patch(byId("problems"), ...problems.map((line) => element("li", { key: line }, line)));
  document.title = `${{ fair: "▲ ", bad: "■ " }[grade] ?? ""}Quorate`;
}

function table(id, headings, rows) {
  const title = ([text, className]) => element("th", { scope: "col", className: className || "" }, text);
  patch(
    byId(id),
    element("thead", {}, element("tr", {}, ...headings.map(title))),
    element("tbody", {}, ...rows.map((cells) => element("tr", { key: cells[0].textContent }, ...cells))),
  );
}

function showServers(view) {
  const members = view.servers[view.leader]?.main.members ?? [];
  const headings = [["Server"], ["Role"], ["Behind", "number"], ["Committed", "number"], ["Applied", "number"], ["Log", "number"], ["Free disk", "number"], ["Uptime", "number"]];
  const cell = (column, text, note) =>
    element("td", { className: "number", label: headings[column][0] }, text, faint(note));
  const rows = Object.entries(view.addresses).map(([id, address]) => {
    const server = view.servers[id];
    const title = element("th", { scope: "row" }, name(id), faint(address || "no address"));
    const state = element("td", { label: "Role" }, roleBadge(view, server), faint(server && `term ${server.main.term}`));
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

function roleBadge(view, server) {
  const badge = (style, text) => element("span", { className: `badge ${style}` }, text);
  if (!server && (view.is_starting || view.is_outdated)) return badge("past", "not asked yet");
  const role = server?.main.role ?? "not responding";
  // A leader that was frozen or partitioned keeps its role until it hears of the new term.
  const isDeposed = role === "leader" && server.id !== view.leader;
  if (isDeposed || !isCurrent()) return badge("past", `was ${role}`);
  return badge(server ? role : "down", role);
}

function showGroups(view) {
  byId("groups-section").hidden = view.group_count === 0;
  const rest = view.group_count - view.groups.length;
  patch(byId("groups-title"), `Groups: ${number.format(view.group_count)}`);
  const rows = view.groups.map((group) => [
    element("th", { scope: "row" }, group.name),
    element("td", { label: "Leader" }, ...groupLeader(view, group)),
    element("td", { label: "Replicas on" }, ...groupReplicas(view, group)),
    element("td", { label: "Entries applied", className: "number" }, group.applied === null ? "–" : number.format(group.applied)),
  ]);
  if (rest > 0) rows.push([element("td", { colSpan: 4, className: "faint" }, `and ${number.format(rest)} more, which \`quorate groups\` lists`)]);
  table("groups", [["Group"], ["Leader"], ["Replicas on"], ["Entries applied", "number"]], rows);
}

// A server knows a group's leader only from its own replica.
function groupLeader(view, group) {
  if (group.applied === null) return ["unknown", faint(`no replica on ${name(view.own)}`)];
  const leader = group.leader === null ? "none" : name(group.leader);
  return [isCurrent() ? leader : `was ${leader}`];
}

function groupReplicas(view, group) {
  const parts = [names(group.servers)];
  if (group.is_moving) parts.push(" ", element("span", { className: "badge warning" }, "moving"));
  if (group.learners.length > 0) parts.push(faint(`non-voting: ${names(group.learners)}`));
  const down = [...group.servers, ...group.learners].filter((server) => server in view.unreachable);
  if (down.length > 0) parts.push(faint(`not responding: ${names(down)}`));
  return parts;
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
  const keyOf = (event) => `${event.clock_ms} ${event.text}`;
  // New events must not push a selected one off the list.
  const lastSelected = [...byId("events").children].findLast((item) => getSelection().containsNode(item, true));
  const count = Math.max(eventsMax, events.findIndex((event) => keyOf(event) === lastSelected?.key) + 1);
  const items = events.slice(0, count).map((event) =>
    element("li", { key: keyOf(event) },
      element("time", { dateTime: new Date(event.clock_ms).toISOString() }, clock(event.clock_ms)),
      element("span", { className: `badge ${event.kind}` }, event.kind),
      element("span", { className: "text" }, event.text),
      faint(event.servers.toSorted((a, b) => a - b).map(name).join(" ")),
    ));
  patch(byId("events-note"), [coverageNote(view), silenceNote(view), skewNote(view)].filter(Boolean).join(" "));
  patch(byId("events"), ...(items.length > 0 ? items : [element("li", {}, "No events yet.")]));
  byId("older").hidden = events.length <= count;
  byId("older").textContent = `Show ${events.length - count} older`;
}

// Says how far back each server's events go. Servers keep them in memory, so a restart loses the earlier ones.
function coverageNote(view) {
  const oldest = (id) => view.events.find(([, servers]) => servers.includes(id))?.[0];
  const servers = Object.keys(view.addresses).map(Number).filter(oldest);
  if (servers.length === 0) return null;
  const byTime = Map.groupBy(servers, (id) => clock(oldest(id).clock_ms));
  const parts = [...byTime].map(([time, ids]) => `${time} for ${names(ids)}`);
  return `Events go back to ${parts.join("; ")}. For earlier ones, see the servers' logs.`;
}

function silenceNote(view) {
  const silent = Object.keys(view.unreachable);
  return silent.length > 0 ? `Some events of ${names(silent)} may be missing.` : null;
}

// Explains why the time of an event differs from the time in its server's log.
function skewNote(view) {
  const parts = [];
  for (const server of Object.values(view.servers)) {
    const skew = server.clock_ms - view.servers[view.own]?.clock_ms;
    if (Math.abs(skew) >= SKEW_MIN_MS) parts.push(`${name(server.id)} is ${duration(Math.abs(skew))} ${skew > 0 ? "ahead" : "behind"}`);
  }
  return parts.length > 0 ? `Times are on the clock of ${name(view.own)}: ${parts.join(", ")}.` : null;
}

let view = null;
let lastResponseAt = Date.now();
// Whether the last request failed, so that `view` is out of date.
let isStale = false;

// Whether `view` describes the present. A server that has just been thawed knows only the past.
const isCurrent = () => !isStale && !view.is_outdated;

function show() {
  byId("updated").textContent = `as of ${clock(view.clock_ms)}`;
  const own = view.servers[view.own];
  patch(byId("cluster"), `cluster ${own?.cluster ?? ""}, state version ${own?.main.state_version ?? "unknown"}, seen by ${name(view.own)}`);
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
  document.body.classList.toggle("stale", !isCurrent());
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
