// The two plots for the last hour, each with two lines and event markers.

const PLOTS = [
  { id: "rates", title: "Throughput", lines: [["commands", 0], ["reads", 1]], scale: linear, format: rate },
  { id: "times", title: "Command latency", lines: [["median", 2], ["99th percentile", 3]], scale: logarithmic, format: milliseconds },
];
const MARKED = ["election", "membership", "warning", "error"];
const MARGIN = { left: 52, right: 10, top: 14, bottom: 22 };

// The selected point, counted from the last one, or null for the latest values.
let selected = null;

function rate(value) {
  return `${value < 10 ? +value.toFixed(1) : number.format(value)}/s`;
}

function milliseconds(value) {
  if (value >= 1000) return `${+(value / 1000).toPrecision(2)} s`;
  return value >= 1 ? `${+value.toPrecision(2)} ms` : `${Math.round(value * 1000)} µs`;
}

// Each scale maps a value to a height between 0 (bottom) and 1 (top), and lists the values of the grid lines.
function linear(values) {
  const largest = Math.max(...values, 1);
  const power = 10 ** Math.floor(Math.log10(largest / 3));
  const step = Math.max(1, [1, 2, 5, 10].map((factor) => factor * power).find((size) => largest / size <= 4));
  const top = Math.ceil(largest / step) * step;
  return { place: (value) => value / top, ticks: Array.from({ length: Math.round(top / step) + 1 }, (_, index) => index * step) };
}

function logarithmic(values) {
  const positive = values.filter((value) => value > 0);
  const from = Math.floor(Math.log10(Math.min(...positive, 1)));
  const to = Math.max(Math.ceil(Math.log10(Math.max(...positive, 1))), from + 1);
  const ticks = Array.from({ length: to - from + 1 }, (_, index) => 10 ** (from + index));
  return { place: (value) => (Math.log10(Math.max(value, 10 ** from)) - from) / (to - from), ticks };
}

function svgElement(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function showPlots(view) {
  PLOTS.forEach((plot) => showPlot(plot, view));
}

function showPlot(plot, { history, events }) {
  const figure = byId(plot.id);
  if (!figure.firstChild) prepare(plot, figure);
  const svg = figure.lastChild;
  const [width, height] = [svg.clientWidth, svg.clientHeight];
  if (width === 0) return;
  if (history.length === 0) {
    svg.replaceChildren(svgElement("text", { x: width / 2, y: height / 2, "text-anchor": "middle" }, "No data yet"));
    svg.setAttribute("aria-label", `${plot.title}: no data yet.`);
    figure.querySelectorAll(".value").forEach((value, order) => (value.textContent = plot.lines[order][0]));
    figure.querySelector(".moment").textContent = "";
    return;
  }
  const end = history.at(-1)[0];
  const start = Math.min(history[0][0], end - 300000);
  const scale = plot.scale(history.flatMap(([, values]) => plot.lines.map(([, index]) => values[index])).filter((value) => value !== null));
  const x = (time) => MARGIN.left + ((time - start) / (end - start)) * (width - MARGIN.left - MARGIN.right);
  const y = (value) => height - MARGIN.bottom - scale.place(value) * (height - MARGIN.top - MARGIN.bottom);

  const position = selected === null ? history.length - 1 : Math.max(history.length - 1 - selected, 0);
  const [time, values] = history[position];
  const parts = [...grid(plot, scale, start, end, x, y, width), ...marks(events.map(([event]) => event), start, end, x, height)];
  plot.lines.forEach(([, index], order) =>
    parts.push(svgElement("path", { class: order ? "second" : "first", d: path(history, index, x, y), "stroke-dasharray": order ? "5 3" : "none" })));
  if (selected !== null) parts.push(svgElement("line", { class: "cursor", x1: x(time), x2: x(time), y1: MARGIN.top, y2: height - MARGIN.bottom }));
  svg.replaceChildren(...parts);

  const labels = plot.lines.map(([label, index]) => `${label} ${values[index] === null ? "–" : plot.format(values[index])}`);
  figure.querySelectorAll(".value").forEach((value, order) => (value.textContent = labels[order]));
  const moment = selected === null && isCurrent() ? "now" : clock(time);
  figure.querySelector(".moment").textContent = moment;
  svg.setAttribute("aria-label", `${plot.title} in the last hour. ${moment}: ${labels.join(", ")}. Use the arrow keys to select another time.`);
}

function prepare(plot, figure) {
  const values = plot.lines.map((_, order) => element("span", { className: `value ${order ? "second" : "first"}` }));
  const svg = svgElement("svg", { role: "img", tabindex: "0" });
  figure.append(element("figcaption", {}, element("strong", {}, plot.title), element("span", { className: "moment faint" }), element("span", { className: "legend" }, ...values)), svg);
  const select = (position) => {
    const last = view.history.length - 1;
    selected = position === null || position >= last ? null : last - Math.max(position, 0);
    showPlots(view);
  };
  svg.addEventListener("pointermove", (event) => {
    if (view.history.length === 0) return;
    const [start, end] = [Math.min(view.history[0][0], view.history.at(-1)[0] - 300000), view.history.at(-1)[0]];
    const part = (event.offsetX - MARGIN.left) / (svg.clientWidth - MARGIN.left - MARGIN.right);
    const time = start + part * (end - start);
    select(view.history.findLastIndex(([clock_ms]) => clock_ms <= time));
  });
  svg.addEventListener("pointerleave", () => select(null));
  svg.addEventListener("keydown", (event) => {
    const steps = { ArrowLeft: -1, ArrowRight: 1, PageUp: -60, PageDown: 60, Home: -Infinity, End: Infinity, Escape: Infinity }[event.key];
    if (steps === undefined) return;
    event.preventDefault();
    select(view.history.length - 1 - (selected ?? 0) + steps);
  });
}

function grid(plot, scale, start, end, x, y, width) {
  const lines = scale.ticks.flatMap((value) => [
    svgElement("line", { class: "grid", x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
    svgElement("text", { x: MARGIN.left - 8, y: y(value) + 4, "text-anchor": "end" }, plot.format(value)),
  ]);
  const step = [1, 2, 5, 10, 20].map((minutes) => minutes * 60000).find((size) => (end - start) / size <= width / 90) ?? 1800000;
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) {
    const label = new Date(time).toLocaleTimeString("en", { hour12: false, hour: "2-digit", minute: "2-digit" });
    const place = Math.min(Math.max(x(time), MARGIN.left + 16), width - MARGIN.right - 16);
    lines.push(svgElement("text", { x: place, y: y(scale.ticks[0]) + 16, "text-anchor": "middle" }, label));
  }
  return lines;
}

// Draws a dashed line for each event, with a flag colored by kind. If events are close together, only the most severe
// is shown.
function marks(events, start, end, x, height) {
  const places = new Map();
  for (const event of events.filter((event) => MARKED.includes(event.kind) && event.clock_ms >= start && event.clock_ms <= end)) {
    const place = Math.round(x(event.clock_ms) / 6) * 6;
    const before = places.get(place);
    if (!before || MARKED.indexOf(event.kind) > MARKED.indexOf(before.kind)) places.set(place, event);
  }
  return [...places].map(([place, event]) =>
    svgElement("g", { class: event.kind },
      svgElement("title", {}, `${clock(event.clock_ms)} ${event.text}`),
      svgElement("line", { class: "mark", x1: place, x2: place, y1: 8, y2: height - MARGIN.bottom }),
      svgElement("path", { class: "flag", d: `M${place - 4} 2h8l-4 7z` })));
}

// Draws a line through all points that have a value. Missing values leave a gap.
function path(history, index, x, y) {
  const hasValue = (position) => (history[position]?.[1][index] ?? null) !== null;
  let line = "";
  for (const [position, [time, values]] of history.entries()) {
    if (!hasValue(position)) continue;
    const continues = hasValue(position - 1);
    line += `${continues ? "L" : "M"}${x(time).toFixed(1)} ${y(values[index]).toFixed(1)}`;
    // A point without neighbors would be invisible, so draw a short dash.
    if (!continues && !hasValue(position + 1)) line += "h-3";
  }
  return line;
}
