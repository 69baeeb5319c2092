// This script keeps a view current. It asks the server for the same URL again, and merges the differences into the document.
// The server renders all content, so a view also works without the script.
"use strict";
(() => {
  const pollInterval = 500, pollTimeout = 8000; // in milliseconds
  const offline = document.getElementById("offline");
  let etag = '"none"', lastContact = Date.now(), clockOffset = 0, plot, plotted;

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

  // clock formats a local time of day. It adds the date unless that is today.
  function clock(time) {
    const local = t => new Date(t - new Date(t).getTimezoneOffset() * 60000).toISOString().slice(0, 19).replace("T", " ");
    return local(time).replace(local(Date.now()).slice(0, 11), "");
  }

  function showTimes(root) {
    for (const element of root.querySelectorAll("time")) {
      const time = Date.parse(element.dateTime);
      setText(element, element.className === "age" ? age(Date.now() + clockOffset - time) : clock(time));
    }
  }

  // showIcon gives the tab the colour and the shape of the headline.
  function showIcon(level) {
    const shape = {
      ok: '<circle cx="8" cy="8" r="6" fill="#3f9a63"/>', warning: '<path d="M8 1l8 14H0z" fill="#e8a317"/>',
      failing: '<path d="M2 2l12 12M14 2L2 14" stroke="#d92c38" stroke-width="4"/>',
    }[level] ?? '<circle cx="8" cy="8" r="5" fill="none" stroke="#888" stroke-width="2"/>';
    const icon = document.querySelector("link[rel=icon]");
    const href = "data:image/svg+xml," + encodeURIComponent(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16">${shape}</svg>`);
    if (icon.href !== href) icon.href = href;
  }

  // drawPlot draws one line for each node. The lines differ in their dashes too.
  function drawPlot() {
    const box = document.getElementById("plot");
    if (!box || !window.uPlot) return;
    const series = JSON.parse(box.dataset.series), nodes = Object.keys(series), data = uPlot.join(Object.values(series));
    const colour = name => getComputedStyle(box).getPropertyValue(name), shape = [nodes, box.clientWidth, colour("--quiet")].join();
    if (shape === plotted && box.firstChild) return plot.setData(data);
    plot?.destroy();
    plotted = shape;
    const axis = {stroke: colour("--quiet"), grid: {stroke: colour("--rule"), width: 1}, ticks: {show: false}};
    const milliseconds = v => v == null ? "" : +v.toPrecision(3) + "ms";
    plot = new uPlot({
      width: box.clientWidth, height: 180, legend: {live: false, markers: {dash: (_, i) => ["dotted", "solid", "dashed"][i % 3]}},
      cursor: {show: false}, scales: {y: {range: (_, min, max) => [0, max * 1.1 || 1]}},
      axes: [{...axis, space: 90, values: (_, at) => at.map(t => clock(t * 1000))}, {...axis, size: 70, values: (_, at) => at.map(milliseconds)}],
      series: [{}, ...nodes.map((label, i) => ({
        label, spanGaps: true, width: 1.5, dash: [[], [7, 4], [2, 3]][i % 3], stroke: ["#3b82f6", "#a468e0", "#1a9ba8", "#8a8f98"][i % 4],
      }))],
    }, data, box);
  }

  function merge(html) {
    const next = new DOMParser().parseFromString(html, "text/html");
    if (!next.getElementById("content")) throw new Error("the response is another page");
    showTimes(next);
    document.title = next.title;
    Idiomorph.morph(document.body, next.body, {callbacks: {beforeNodeMorphed: (old, fresh) => {
      if (old.id === "plot") old.dataset.series = fresh.dataset.series;
      return !["plot", "filter", "offline"].includes(old.id);
    }}});
    drawPlot();
  }

  async function poll() {
    let problem = "";
    try {
      const response = await fetch(address, {headers: {"If-None-Match": etag}, cache: "no-store", signal: AbortSignal.timeout(pollTimeout)});
      if (response.status === 200) {
        merge(await response.text());
        etag = response.headers.get("ETag") ?? '"none"';
      } else if (response.status !== 304) {
        throw new Error(response.status);
      }
      const offset = Date.parse(response.headers.get("Date")) - Date.now();
      [lastContact, clockOffset] = [Date.now(), Math.abs(offset) > 5000 ? offset : 0];
    } catch (error) {
      problem = error.message === "401" ? "The token has changed. Open the new link of muster ui." :
        /^\d+$/.test(error.message) ? `The server of this page responds with the status ${error.message}.` :
        "The server of this page can't be reached. This page recovers by itself.";
      problem += ` The data below is old: it is from ${clock(lastContact)}.`;
      [document.title, etag] = ["Not connected", '"none"'];
    }
    setText(offline, problem);
    document.documentElement.classList.toggle("offline", problem !== "");
    showIcon(problem ? "unknown" : document.body.dataset.level);
    showTimes(document);
    setTimeout(poll, pollInterval);
  }

  showTimes(document);
  drawPlot();
  addEventListener("resize", drawPlot);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawPlot);
  poll();
})();
