// Builds the model from the records: messages, lifelines, fault spans and client requests.

/** Filter categories and their labels. */
const KINDS = {
  election: "elections",
  append: "appends",
  heartbeat: "heartbeats",
  snapshot: "snapshots",
  forward: "forwards, reads",
  role: "roles",
  log: "log",
  process: "processes",
  client: "clients",
  fault: "faults",
  note: "notes",
};

/** The category of each message type. */
const TOPICS = {
  PreVoteRequest: "election", PreVoteResponse: "election", VoteRequest: "election", VoteResponse: "election",
  TransferRequest: "election", TimeoutNow: "election",
  AppendRequest: "append", AppendAccepted: "append", AppendRejected: "append", CommitNotice: "append",
  VerifyMatch: "append", EntriesLost: "append",
  Heartbeat: "heartbeat", HeartbeatResponse: "heartbeat",
  SnapshotRequest: "snapshot",
  Propose: "forward", ProposeBuffered: "forward", ProposeRejected: "forward",
  ReadIndex: "forward", ReadIndexResponse: "forward",
};

/** The categories of non-message records. */
const KIND_OF = {
  role: "role", committed: "log", applied: "log", durable: "log", snapshot: "snapshot",
  started: "process", stopped: "process", paused: "process",
  client: "client", action: "note", violation: "violation",
};

const ARRIVED = "arrived";

/** Builds the model for the diagram and the list. Records are identified by their index, `order`. */
function buildModel(data) {
  const model = {
    ...data,
    messages: [],
    lifelines: new Map(data.nodes.map((node) => [node, []])),
    faults: [],
    requests: [],
    // For each record, the latest end of any message sent up to that record.
    reach: new Int32Array(data.records.length),
  };
  const collectors = [collectMessages(model), collectLifelines(model), collectFaults(model), collectRequests(model)];
  data.records.forEach((record, order) => {
    record.order = order;
    record.kind = KIND_OF[record.what];
    for (const collector of collectors) collector.record(record);
    record.line = lineOf(record);
  });
  for (const collector of collectors) collector.end?.(data.records.length - 1);
  return model;
}

/** Pairs each message's send with its arrival or loss. */
function collectMessages(model) {
  const inFlight = new Map();
  return {
    record(record) {
      if (record.what === "sent") {
        const name = record.text.split(" ")[3] ?? "";
        const kind = TOPICS[name] ?? "forward";
        const { order: sent, node: from, to, number, text } = record;
        const message = { number, from, to, text, name, kind, sent, ended: null, delivery: "in flight" };
        inFlight.set(number, message);
        model.messages.push(message);
        Object.assign(record, { message, kind });
      } else if (record.what === "ended") {
        const message = inFlight.get(record.number);
        inFlight.delete(record.number);
        // The message was sent before the first retained record.
        if (!message) record.kind = "forward";
        else {
          Object.assign(message, { ended: record.order, delivery: record.delivery });
          Object.assign(record, { message, kind: message.kind });
        }
      }
    },
    end(last) {
      let reach = 0;
      let next = 0;
      for (let order = 0; order <= last; order++) {
        for (; next < model.messages.length && model.messages[next].sent <= order; next++) {
          reach = Math.max(reach, model.messages[next].ended ?? last);
        }
        model.reach[order] = reach;
      }
    },
  };
}

/** Splits each node's lifeline into spans by status (up, down or paused), role and term. */
function collectLifelines(model) {
  const present = new Map();
  const change = (node, order, difference) => {
    const line = model.lifelines.get(node);
    const before = present.get(node) ?? { isDown: true, isPaused: false, role: "follower", term: 0, from: 0 };
    if (order > before.from) line.push({ ...before, to: order });
    present.set(node, { ...before, ...difference, from: order });
  };
  return {
    record({ what, node, order, role, term, leader, on }) {
      if (what === "started") change(node, order, { isDown: false, isPaused: false, role: "follower" });
      else if (what === "stopped") change(node, order, { isDown: true });
      else if (what === "paused") change(node, order, { isPaused: on });
      else if (what === "role") change(node, order, { role, term, leader });
    },
    end(last) {
      for (const node of model.nodes) change(node, last + 1, {});
    },
  };
}

/** The actions of the plan: `#3 …, for 1.5s`, and perhaps `#3 is skipped: …`. */
function collectFaults(model) {
  const MICROSECONDS = { "µs": 1, ms: 1e3, s: 1e6 };
  const lanes = [];
  return {
    record(record) {
      const { what, text, at, order } = record;
      lanes.forEach((fault, lane) => {
        if (fault && at >= fault.until) [fault.to, lanes[lane]] = [order, null];
      });
      const [, words] = (what === "action" && text.match(/^#\d+ (.*)$/s)) || [];
      if (!words) return;
      const last = model.faults.at(-1);
      if (last && words.startsWith("is skipped")) {
        Object.assign(last, { text: `${last.text} (${words.slice(3)})`, until: at });
        return;
      }
      const [lasts, number, unit] = words.match(/, for ([\d.]+)(µs|ms|s)$/) ?? [];
      const free = lanes.findIndex((taken) => !taken);
      const lane = !lasts ? 0 : free < 0 ? lanes.length : free;
      const fault = { text: words, from: order, to: lasts ? null : order, lasts: Boolean(lasts), lane };
      model.faults.push(fault);
      record.kind = "fault";
      if (lasts) lanes[lane] = Object.assign(fault, { until: at + number * MICROSECONDS[unit] });
    },
    end(last) {
      model.faultLanes = Math.max(1, lanes.length);
      for (const fault of model.faults) fault.to ??= last;
    },
  };
}

/** Each client has one request at a time. */
function collectRequests(model) {
  const asked = new Map();
  return {
    record(record) {
      if (record.what !== "client") return;
      const { client, order, text } = record;
      const [, outcome] = text.match(/^(?:command|query) (done|rejected|unknown)/) ?? [];
      const request = asked.get(client);
      if (outcome && request) {
        Object.assign(request, { to: order, outcome, answer: text });
        asked.delete(client);
        record.request = request;
      } else {
        record.request = { client, from: order, to: null, outcome: "in flight", text };
        asked.set(client, record.request);
        model.requests.push(record.request);
      }
    },
    end(last) {
      model.clients = Math.max(model.clients, ...model.requests.map(({ client }) => client + 1));
      for (const request of model.requests) request.to ??= last;
    },
  };
}

/** Formats a record as a line of text. */
function lineOf(record) {
  const { what, message } = record;
  switch (what) {
    case "sent": return record.text;
    case "ended":
      if (!message) return `message #${record.number}: ${record.delivery}`;
      if (record.delivery === ARRIVED) return `receives ${message.text}`;
      return `${message.text.replace("→", "↛")} (${record.delivery})`;
    case "role": {
      const leader = record.leader ? `n${record.leader} leads` : "no leader";
      return `${record.role} in term ${record.term}, ${leader}`;
    }
    case "started": return "started";
    case "stopped": return `stopped: ${record.text}`;
    case "paused": return record.on ? "paused" : "resumed";
    case "client": return `client ${record.client} ${record.text}`;
    case "action": return record.text;
    case "violation": return record.text;
    default: return `${what} ${record.index}`;
  }
}

/** Returns each node's last known state as of a record. */
function statesAfter(model, last) {
  const states = new Map(model.nodes.map((node) => [node, { role: "down", term: 0 }]));
  for (let order = 0; order <= last; order++) {
    const { node, what, role, term, leader, on, index } = model.records[order];
    const state = states.get(node);
    if (!state) continue;
    if (what === "started") Object.assign(state, { role: "follower", leader: null });
    else if (what === "stopped") Object.assign(state, { role: "down", leader: null });
    else if (what === "paused") state.isPaused = on;
    else if (what === "role") Object.assign(state, { role, term, leader });
    else if (index !== undefined) state[what] = index;
  }
  return states;
}

function seconds(micros) {
  return (micros / 1e6).toFixed(6);
}
