// The details panel, which shows the selected record or a summary of the run.

const HELP = [
  ["↑ ↓", "previous / next record"],
  ["/", "search"],
  ["n N", "next / previous match"],
  ["+ −", "zoom in / out (or Ctrl + scroll)"],
  ["t", "toggle the time axis: steps or linear"],
  ["v", "jump to the violation"],
  ["Home End", "jump to the start / end"],
  ["Esc", "show this summary"],
];

function node(tag, ...parts) {
  const made = document.createElement(tag);
  made.append(...parts);
  return made;
}

function link(text, order) {
  const made = node("a", text);
  made.addEventListener("click", () => select(order));
  return made;
}

function showRecord(order) {
  const record = model.records[order];
  const { message, request } = record;
  const parts = [node("h2", `${seconds(record.at)} s${record.node === undefined ? "" : `, ${record.node}`}`)];
  parts.push(node("p", record.line));
  if (message) {
    const end = model.records[message.ended];
    const took = end ? `after ${((end.at - model.records[message.sent].at) / 1000).toFixed(3)} ms` : "";
    const ends = end ? link(`${message.delivery} ${took}`, message.ended) : message.delivery;
    parts.push(node("p", `Message #${message.number}: `, link("sent", message.sent), ", ", ends));
  } else if (request) {
    const told = request.answer ? link(request.answer, request.to) : request.outcome;
    parts.push(node("p", `Client ${request.client}: `, link(request.text ?? "request", request.from), ", ", told));
  }
  parts.push(node("h2", "Node states at this point"), stateTable(order));
  element("details").replaceChildren(...parts);
}

function stateTable(order) {
  const names = ["node", "role", "term", "leader", "committed", "durable", "applied", "snapshot"];
  const table = node("table", node("tr", ...names.map((name) => node("th", name))));
  for (const [id, now] of statesAfter(model, order)) {
    if (!layout.nodes.has(id)) continue;
    const role = now.isPaused ? `${now.role}, paused` : now.role;
    const leader = now.leader ? `n${now.leader}` : "–";
    const cells = [id, role, now.term, leader, now.committed, now.durable, now.applied, now.snapshot];
    table.append(node("tr", ...cells.map((text) => node("td", `${text ?? "–"}`))));
  }
  return table;
}

function showWhole() {
  view.selected = null;
  const actions = model.actions.map(([at, text]) => node("li", `${seconds(at)} s: ${text}`));
  const row = (first, second) => node("tr", node("td", first), node("td", second));
  const counts = model.counts.map(([name, count]) => row(`${count}`, name));
  const keys = HELP.map(([key, what]) => row(node("kbd", key), what));
  const { violation } = model;
  element("details").replaceChildren(
    ...(violation ? [node("h2", `Violated: ${violation.guarantee}`), node("p", violation.message)] : []),
    node("h2", actions.length === 0 ? "No planned actions" : "Planned actions"), node("ol", ...actions),
    node("h2", "Keyboard shortcuts"), node("table", ...keys),
    node("h2", "Event counts"), node("table", ...counts),
  );
  draw();
}
