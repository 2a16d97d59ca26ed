// The workload's history: requests, replies, faults, and the state machine step at the violation.

/** A story with more events shows only the latest ones, until the reader asks for all. */
const EVENTS_SHOWN = 20;

function showStory(showsAll) {
  const { events, step } = model.story;
  const first = showsAll ? 0 : Math.max(0, events.length - EVENTS_SHOWN);
  // Always show faults, because their effects can appear much later.
  const shown = events.filter((event, number) => number >= first || !event.is_request);
  const head = node("tr", ...["seconds", "what happens", "reply", "at"].map((name) => node("th", name)));
  const parts = [node("h2", "What the clients did"), node("table", head, ...shown.map(eventRow))];
  if (shown.length < events.length) {
    const all = node("button", `Show ${counted(events.length - shown.length, "earlier request")}`);
    all.addEventListener("click", () => showStory(true));
    parts.splice(1, 0, all);
  }
  element("events").replaceChildren(...parts);
  element("step").replaceChildren(...(step ? stepParts(step) : []));
  element("step").hidden = !step;
}

function eventRow({ at, text, is_request: isRequest, reply }) {
  const [repliedAt, answer] = reply ?? [null, isRequest ? "no reply yet" : ""];
  const cells = [at.toFixed(3), text, answer, repliedAt?.toFixed(3) ?? ""];
  const row = node("tr", ...cells.map((cell) => node("td", cell)));
  row.className = !isRequest ? "fault" : reply ? "" : "waiting";
  return row;
}

function stepParts({ has_failed: hasFailed, server, input, reply, before, after, changes }) {
  const parts = [
    node("h2", `${hasFailed ? "The failing step" : "The last step"}, on ${server}`),
    node("pre", reply === null ? input : `${input} → ${reply}`),
  ];
  if (changes.length > 0) parts.push(node("h3", "What it changed"), node("pre", changes.join("\n")));
  if (before !== null) parts.push(node("h3", "The state before"), node("pre", before));
  if (after !== null) parts.push(node("h3", "The state after"), node("pre", after));
  return parts;
}
