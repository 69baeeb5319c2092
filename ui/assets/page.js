// This script keeps a view current. It asks the server for the same URL again, and merges the differences into the document.
// The server renders all content, so a view also works without the script.
"use strict";
(() => {
  const pollInterval = 500, pollTimeout = 8000; // in milliseconds
  const offline = document.getElementById("offline");
  let etag = '"none"', lastContact = Date.now(), clockOffset = 0, plot, plotted, data;

  // The cookie has the token now. Without it, the address is safe to share.
  const address = new URL(location.href);
  address.searchParams.delete("token");
  history.replaceState(null, "", address);

  function setText(element, text) {
    if (element.textContent !== text) element.textContent = text;
  }

  function age(milliseconds) {
    const s = Math.max(0, Math.floor(milliseconds / 1000));
    if (s < 120) return s + "s";
    if (s < 3 * 3600) return Math.floor(s / 60) + "m";
    return s < 48 * 3600 ? Math.floor(s / 3600) + "h" : Math.floor(s / 86400) + "d";
  }

  const timeOfDay = new Intl.DateTimeFormat("en", {timeStyle: "medium", hourCycle: "h23"});
  const date = new Intl.DateTimeFormat("en", {month: "short", day: "numeric"}), longDate = new Intl.DateTimeFormat("en", {dateStyle: "medium"});

  // clock formats a local time of day. It adds the date unless that is today, and the year unless the time is within half a year.
  function clock(time, seconds = true) {
    const text = timeOfDay.format(time).slice(0, seconds ? 8 : 5);
    if (longDate.format(time) === longDate.format(Date.now())) return text;
    return (Math.abs(time - Date.now()) < 180 * 86400000 ? date : longDate).format(time) + ", " + text;
  }

  function showTimes(root) {
    for (const element of root.querySelectorAll("time")) {
      const time = Date.parse(element.dateTime);
      const ageText = element.dataset.age?.replace("%s", age(Date.now() + clockOffset - time));
      setText(element, ageText ?? clock(time, element.className !== "minute"));
    }
    for (const link of root.querySelectorAll("a.address")) setText(link, new URL(link.getAttribute("href"), location).href);
  }

  // A mark that stands for less than a day gets its time when the pointer reaches it, because only the browser knows the time zone.
  addEventListener("pointerover", ({target}) => {
    if (!target.matches?.("[data-step] > i:not(:last-child)")) return;
    const bar = target.parentElement, step = 1000 * bar.dataset.step;
    const start = Date.parse(bar.dataset.start) + [...bar.children].indexOf(target) * step;
    target.title = `${clock(start, step < 60000)} to ${clock(start + step, step < 60000)}`;
  });

  // folds has the sections that the visitor has opened or closed, by their IDs. Without storage, it lasts until the next load.
  let folds = {};
  try {
    folds = JSON.parse(localStorage.musterFolds);
  } catch {}
  addEventListener("click", event => {
    const section = event.target.closest("summary")?.parentElement;
    if (!section?.id) return;
    folds[section.id] = !section.open;
    try {
      localStorage.musterFolds = JSON.stringify(folds);
    } catch {}
  });

  function showFolds(root) {
    for (const section of root.querySelectorAll("details[id]")) section.open = folds[section.id] ?? section.open;
  }

  const milliseconds = v => v >= 1000 ? +(v / 1000).toPrecision(3) + "s" : +v.toPrecision(3) + "ms";

  // lines returns the data for uPlot. Neighbouring points are joined at their middles. A missing or failed interval is a gap.
  function lines(points, from, to) {
    const rows = [];
    points = points.filter(([, , mean]) => mean > 0);
    points.forEach(([start, end, mean, longest], i) => {
      const joined = other => other && (other[1] > start - .01 && other[0] < end + .01);
      const [left, right] = [Math.max(start, from), Math.min(end, to)];
      if (left >= right) return;
      if (!rows.length || !joined(points[i - 1])) rows.push([left, longest, mean]);
      rows.push([(left + right) / 2, longest, mean]);
      if (!joined(points[i + 1])) rows.push([right, longest, mean], [right + .001, null, null]);
    });
    return [0, 1, 2].map(column => rows.map(row => row[column]));
  }

  // paint draws what is not a line: outages, failed attempts, the latest attempts, and the changes of the URL.
  function paint({ctx, bbox, valToPos}, colour) {
    const px = devicePixelRatio, x = t => valToPos(t, "x", true), bottom = bbox.top + bbox.height;
    const bar = (start, end, height) => end > data.From && ctx.fillRect(x(start), bottom - height, Math.max(x(end) - x(start), 3 * px), height);
    ctx.save();
    ctx.beginPath();
    ctx.rect(bbox.left, bbox.top, bbox.width + 3 * px, bbox.height);
    ctx.clip();
    ctx.fillStyle = colour("--outage");
    for (const [start, end] of data.Outages ?? []) bar(start, end, bbox.height);
    ctx.fillStyle = colour("--failing-fill");
    for (const [start, end, , , failed] of data.Points ?? []) if (failed) bar(start, Math.min(end, data.To), (3 + 17 * failed) * px);
    ctx.fillStyle = colour("--mean");
    for (const [time, took] of data.Attempts ?? []) {
      ctx.beginPath();
      ctx.arc(x(time), valToPos(took, "y", true), 1.5 * px, 0, 2 * Math.PI);
      ctx.fill();
    }
    [ctx.fillStyle, ctx.font, ctx.textBaseline] = [colour("--ink"), `${12 * px}px system-ui`, "top"];
    for (const time of (data.Edits ?? []).filter(time => time > data.From)) {
      const onRight = time > (data.From + data.To) / 2;
      ctx.textAlign = onRight ? "right" : "left";
      ctx.fillRect(x(time), bbox.top, px, bbox.height);
      ctx.fillText("URL changed", x(time) + (onRight ? -5 : 5) * px, bbox.top + 3 * px);
    }
    ctx.restore();
  }

  // explain describes the interval under the pointer.
  function explain(u, tip) {
    const time = u.posToVal(u.cursor.left, "x"), point = data.Points?.find(([start, end]) => start <= time && time < end);
    const [start, , mean, longest, failed] = point ?? [time];
    const parts = [clock(start * 1000, false), mean && `mean ${milliseconds(mean)}, longest ${milliseconds(longest)}`,
      failed && `${Math.max(1, Math.round(100 * failed))}% failed`, !point && "no data"];
    setText(tip, u.cursor.left < 0 ? "" : parts.filter(Boolean).join(" · "));
    tip.classList.toggle("left", u.cursor.left > u.over.clientWidth / 2);
  }

  // ceiling returns the top of the plot. Single slow attempts may exceed it, so that they don't flatten the mean.
  function ceiling() {
    const highest = (list, column) => Math.max(0, ...(list ?? []).map(row => row[column]));
    const longest = Math.max(highest(data.Points, 3), highest(data.Attempts, 1));
    return 1.15 * Math.min(longest, 2.5 * highest(data.Points, 2) || Infinity) || 100;
  }

  function drawPlot() {
    const box = document.getElementById("plot");
    if (!box || !window.uPlot) return;
    data = JSON.parse(box.dataset.plot);
    const series = lines(data.Points ?? [], data.From, data.To);
    const colour = name => getComputedStyle(box).getPropertyValue(name), shape = [box.clientWidth, colour("--quiet")].join();
    if (shape === plotted && box.firstChild) return plot.setData(series);
    plot?.destroy();
    plotted = shape;
    const tip = Object.assign(document.createElement("div"), {className: "tip"}), points = {show: false};
    const axis = {stroke: colour("--quiet"), font: "12px system-ui", grid: {stroke: colour("--rule"), width: 1}, ticks: {show: false}};
    const tick = (time, step) => new Date(time).getHours() + new Date(time).getMinutes() === 0 && step >= 60 ?
      date.format(time) : timeOfDay.format(time).slice(0, step < 60 ? 8 : 5);
    plot = new uPlot({
      width: box.clientWidth, height: 230, padding: [8, 20, 0, 0], legend: {show: false}, cursor: {y: false, points, drag: {x: false}},
      scales: {x: {range: () => [data.From, data.To]}, y: {range: () => [0, ceiling()]}},
      axes: [
        {...axis, size: 28, space: 75, values: (u, at, i, space, step) => at.map(t => tick(t * 1000, step))},
        {...axis, size: 58, space: 40, values: (u, at) => at.map(milliseconds)},
      ],
      series: [{}, {points, width: 0, fill: colour("--longest")}, {points, width: 2, stroke: colour("--mean")}],
      hooks: {draw: [u => paint(u, colour)], setCursor: [u => explain(u, tip)]},
    }, series, box);
    plot.over.append(tip);
  }

  // merge never changes an open form, or an element with the attribute data-keep. If the new view lacks an open form,
  // the content stays as it is, and merge returns false.
  function merge(html) {
    const next = new DOMParser().parseFromString(html, "text/html");
    if (!next.getElementById("content")) throw new Error("the response is another page");
    showTimes(next);
    showFolds(next);
    document.title = next.title;
    showIcon(next.querySelector("link[rel=icon]").getAttribute("href"));
    const forms = openForms(), isComplete = forms.every(form => next.getElementById(form.id));
    const kept = [...forms, ...document.querySelectorAll(isComplete ? "[data-keep]" : "#content")];
    Idiomorph.morph(document.body, next.body, {callbacks: {beforeNodeMorphed: (old, fresh) => {
      if (old.id === "plot") old.dataset.plot = fresh.dataset.plot;
      return !["plot", "filter", "offline"].includes(old.id) && !kept.includes(old) && !old.isEqualNode(fresh);
    }}});
    drawPlot();
    return isComplete;
  }

  function showIcon(href) {
    const icon = document.querySelector("link[rel=icon]");
    if (icon.getAttribute("href") !== href) icon.href = href;
  }

  async function poll() {
    let problem = "";
    try {
      const response = await fetch(address, {headers: {"If-None-Match": etag}, cache: "no-store", signal: AbortSignal.timeout(pollTimeout)});
      if (response.status === 200) {
        const isCurrent = merge(await response.text());
        etag = (isCurrent && response.headers.get("ETag")) || '"none"';
        if (!isCurrent) problem = "This view has changed, but you are using one of its forms. Send the form, or reload the page.";
      } else if (response.status === 401 && openForms().length === 0) {
        return location.reload(); // that shows the sign-in form
      } else if (response.status !== 304) {
        throw new Error(response.status);
      }
      const offset = Date.parse(response.headers.get("Date")) - Date.now();
      [lastContact, clockOffset] = [Date.now(), Math.abs(offset) > 5000 ? offset : 0];
    } catch (error) {
      problem = error.message === "401" ? "Your token is no longer valid. Reload the page to sign in." :
        /^\d+$/.test(error.message) ? `The server of this page responds with the status ${error.message}.` :
        "The server of this page can't be reached. This page recovers by itself.";
      problem += ` The data below is old: it is from ${clock(lastContact)}.`;
      [document.title, etag] = ["Not connected", '"none"'];
      showIcon("data:,");
    }
    setText(offline, problem);
    document.documentElement.classList.toggle("offline", problem !== "");
    showTimes(document);
    setTimeout(poll, pollInterval);
  }

  showTimes(document);
  showFolds(document);
  drawPlot();
  addEventListener("resize", drawPlot);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawPlot);
  poll();
})();
