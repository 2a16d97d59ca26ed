// Filters the records and positions them along the time axis.

/** The height of a list row, and the initial height of a diagram step, in pixels. */
const ROW = 20;

class Layout {
  constructor(model) {
    this.model = model;
    this.kinds = new Set(Object.keys(KINDS));
    // Hide the metadata group by default, because it runs no user code.
    this.nodes = new Set(model.nodes.filter((node) => !model.story || !node.endsWith("(metadata)")));
    this.isTrueToTime = false;
    this.rebuild();
  }

  /** Whether a record is shown. */
  shows(record) {
    if (record.kind === "violation") return true;
    if (!this.kinds.has(record.kind)) return false;
    if (record.message) return this.nodes.has(record.message.from) && this.nodes.has(record.message.to);
    return record.node === undefined || this.nodes.has(record.node);
  }

  /** Computes each record's position: its row among the visible records, or its time. */
  rebuild() {
    const { records } = this.model;
    /** The indexes of the visible records. */
    this.shown = [];
    this.places = new Float64Array(records.length);
    /** Each record's list row, or the preceding row if the record is hidden. */
    this.rows = new Int32Array(records.length);
    for (const record of records) {
      const { order } = record;
      if (this.shows(record)) this.shown.push(order);
      this.rows[order] = Math.max(0, this.shown.length - 1);
      this.places[order] = this.isTrueToTime ? record.at : this.rows[order];
    }
    this.columns = this.model.nodes.filter((node) => this.nodes.has(node));
    this.end = records.length === 0 ? 0 : this.places[records.length - 1];
  }

  /** Returns the first record at or after this position. */
  orderAt(place) {
    let [low, high] = [0, this.places.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.places[middle] < place) low = middle + 1;
      else high = middle;
    }
    return Math.min(low, Math.max(0, this.places.length - 1));
  }

  /** Returns the time at a position. */
  timeAt(place) {
    const { records } = this.model;
    if (records.length === 0 || place > this.end) return null;
    return this.isTrueToTime ? place : records[this.shown[Math.max(0, Math.floor(place))] ?? 0].at;
  }

  /** Yields the messages that may overlap a range of records. */
  * messagesBetween(first, last) {
    const { messages, reach } = this.model;
    // Find the first record whose message is still in flight at `first`.
    let [low, high] = [0, first];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (reach[middle] < first) low = middle + 1;
      else high = middle;
    }
    for (let next = firstSentFrom(messages, low); next < messages.length; next++) {
      const message = messages[next];
      if (message.sent > last) return;
      const isSeen = (message.ended ?? last) >= first && this.kinds.has(message.kind);
      if (isSeen && this.nodes.has(message.from) && this.nodes.has(message.to)) yield message;
    }
  }
}

/** Returns the index of the first message sent at or after this record. */
function firstSentFrom(messages, order) {
  let [low, high] = [0, messages.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (messages[middle].sent < order) low = middle + 1;
    else high = middle;
  }
  return low;
}
