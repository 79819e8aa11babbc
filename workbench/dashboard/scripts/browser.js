const ASK_MS = 1500;  // between two questions to a server that was lost
const LAYOUT_MAX = 65536;  // characters of a layout file; one more is sent, so that the server can refuse it
export function render({ model, el, view }) {
  el.style.display = "none";
  if (!model.embedded) {
    connect(model, null);
    return;
  }
  whenEmbedded(model, el, cell => connect(model, cell));
  model.on("pong", () => view.model.document?.roots().forEach(sendAtOnce));
}

// cell: the box of an embedded view, or null for a whole page
function connect(model, cell) {
  const server = async () => {  // its answer to this page's token, 0 without any
    const place = window.location.pathname.replace(/\/$/, "") + "/metadata" + window.location.search;
    try { return (await fetch(place, { cache: "no-store" })).status; } catch { return 0; }
  };
  if (!cell && window.workbenchLost) {  // another server made this page: it begins at the address
    const again = async () => { if (await server()) window.location.reload(); else setTimeout(again, ASK_MS); };
    again();
    return;
  }
  if (!cell && window.workbenchLeave) window.workbenchLeave();  // of a page that this one takes the place of
  Bokeh.documents.forEach(rememberKnown);
  if (cell) Bokeh.documents.flatMap(document => document.roots()).forEach(sendByModel);
  const root = cell || document.documentElement, dialogs = cell ? cell.shadowRoot : document.body;
  root.lang = "en";
  const main = document.querySelector("body > [data-root-id]");
  if (main && !cell) main.setAttribute("role", "main");

  let cellTheme = null;
  const keep = theme => {
    if (cell) cellTheme = theme;
    else try { localStorage.setItem("workbench-theme", theme); } catch { }
  };
  const stored = () => {
    if (cell) return cellTheme || (document.body.dataset.jpThemeLight === "false" ? "dark" : "light");
    try { return localStorage.getItem("workbench-theme"); } catch { return null; }
  };
  const viewsOf = test => [...Bokeh.index.query(test)].filter(view => !cell || hostsOf(view.el).includes(cell));
  const system = window.matchMedia("(prefers-color-scheme: dark)");
  const wear = () => {
    const theme = stored() || (system.matches ? "dark" : "light");
    if (root.dataset.theme === theme) return;
    root.dataset.theme = theme;
    try { model.send_msg({ theme }); } catch { setTimeout(lost); }  // the server went while this page opened
  };
  const turn = () => { keep(root.dataset.theme === "dark" ? "light" : "dark"); wear(); };
  delete root.dataset.theme;
  wear();
  system.addEventListener("change", wear);

  const dialog = (title, fill) => {
    const before = dialogs.querySelector("dialog.wb[open]");  // a closed one stays until the next frame
    if (before) { before.close(); return; }
    const box = make("dialog", "wb"), head = make("h2", "", title), close = make("button", "", "close");
    box.setAttribute("aria-label", title);
    close.addEventListener("click", () => box.close());
    box.addEventListener("close", () => box.remove());
    box.append(head); fill(box); box.append(close);
    dialogs.append(box);
    box.showModal();
  };
  const sheet = () => dialog("Keyboard shortcuts", box => {
    const keys = make("ul", "commands keys"), signs = make("div", "signs");
    const palette = [model.places ? "a command, a position such as merge 7, or a pattern" : "all commands", "Ctrl+K /"];
    keys.append(...[palette, ...model.commands].filter(([, key]) => key).map(commandRow));
    for (const [sign, words] of model.signs) {
      const mark = make("b", "", sign);
      mark.setAttribute("aria-hidden", "true");
      signs.appendChild(make("span")).append(mark, " " + words);
    }
    box.append(keys, make("h2", "", "Learner symbols"), signs);
  });

  const copied = async (what, text) => {
    let done = false;
    try { await navigator.clipboard.writeText(text); done = true; } catch { }
    dialog(done ? what + ": copied" : what + ": copy it from here", box => {
      const pre = document.createElement("pre");
      pre.textContent = text; pre.tabIndex = 0; box.append(pre);
    });
  };
  const save = (name, blob) => {
    const link = document.createElement("a");
    link.download = name; link.href = URL.createObjectURL(blob); document.body.append(link); link.click(); link.remove();
    setTimeout(() => URL.revokeObjectURL(link.href), 10000);
  };
  const saveImages = async type => {
    const figures = viewsOf(each => each.model.type === "Figure" && each.el.getClientRects().length > 0);
    figures.sort((a, b) => a.el.getBoundingClientRect().top - b.el.getBoundingClientRect().top);
    const images = figures.map(view => () => view.export(type).to_blob());
    for (const view of type === "png" ? viewsOf(each => each.shadow_el?.querySelector(".tl-tracks")) : []) {
      images.unshift(() => new Promise(resolve => view.shadow_el.querySelector(".tl-tracks").toBlob(resolve)));
    }
    let number = 0;
    for (const image of images) {
      save(model.image_name + (images.length > 1 ? "-" + ++number : "") + "." + type, await image());
    }
  };

  const name = () => {  // what figures are, for those who hear the page
    for (const view of viewsOf(each => each.model.type === "Figure")) {
      const layer = view.canvas_view && view.canvas_view.events_el, title = view.model.title;
      const text = "figure: " + ((title && title.text) || "") + ", its numbers are in " + (view.model.tags[0] || "the table that its button shows");
      if (layer && layer.getAttribute("aria-label") !== text) {
        layer.setAttribute("role", "img"); layer.setAttribute("aria-label", text);
      }
    }
  };
  const label = () => {  // Panel draws the words of a check box beside it without saying that they are its name
    for (const view of viewsOf(each => each.model.type === "Checkbox")) {
      const box = view.shadow_el.querySelector("input");
      if (box && box.getAttribute("aria-label") !== view.model.label) box.setAttribute("aria-label", view.model.label);
    }
  };
  // Bokeh takes a button that is held still for 300 ms as a press, and ignores the drag that follows.
  const allowSlowDrags = () => {
    for (const view of viewsOf(each => each.model.type === "Figure")) {
      const gestures = view.canvas_view?.ui_event_bus?.ui_gestures;
      if (gestures) gestures._start_timeout = () => {};
    }
  };
  const naming = setInterval(() => { allowSlowDrags(); name(); label(); }, 500);

  let asking = 0, there = 0;
  const ask = async () => {  // a server that was started anew may know nothing of this page's token
    const status = await server();
    if (!asking) return;
    if (status === 200 && ++there === 3) window.location.reload();  // Bokeh does not find back by itself
    if (status !== 403) return;
    answered();
    root.dataset.stale = "";
    const bar = document.createElement("div");
    bar.className = "wb-stale"; bar.setAttribute("role", "alert");
    bar.textContent = "This link is no longer valid because the server was restarted. " +
      "Open the new link that it printed. This view is out of date.";
    document.body.prepend(bar);
  };
  const lost = () => { window.workbenchLost = true; if (!asking && !("stale" in root.dataset)) asking = setInterval(ask, ASK_MS); };
  const answered = () => { clearInterval(asking); asking = there = 0; };
  for (const doc of cell ? [] : Bokeh.documents) {
    doc.on_event("connection_lost", lost);
    doc.on_event("client_reconnected", () => { answered(); setTimeout(() => { window.workbenchLost = false; }, 3000); });
  }

  const path0 = e => e.composedPath();
  // A field keeps the focus until the frame after its dialog was closed.
  const inClosedDialog = e => path0(e).some(node => node.tagName === "DIALOG" && !node.open);
  const typing = e => !inClosedDialog(e) && path0(e).some(node => node.tagName && (
    /^(TEXTAREA|SELECT)$/.test(node.tagName) || node.isContentEditable
    || (node.tagName === "INPUT" && !/^(checkbox|radio|button)$/.test(node.type))
    || ((node.tagName === "BUTTON" || node.tagName === "A" || node.tagName === "INPUT" || node.tagName === "SUMMARY"
         || node.getAttribute("role") === "button") && (e.key === " " || e.key === "Enter"))));
  const NAMES = { ArrowLeft: "←", ArrowRight: "→", " ": "Space" };  // as commands write them
  const key = e => {
    if (e.defaultPrevented || e.altKey || typing(e) || dialogs.querySelector("dialog.wb[open]")) return;
    if ((e.ctrlKey || e.metaKey) && e.key.toLowerCase() === "k") {
      e.preventDefault(); openPalette(dialog, model.commands, act, model.places); return;
    }
    if (e.ctrlKey || e.metaKey) return;
    if (e.key === "/" || (model.places && e.key.toLowerCase() === "g")) { e.preventDefault(); openPalette(dialog, model.commands, act, model.places); return; }
    const name = NAMES[e.key] || (e.key.length === 1 ? e.key.toUpperCase() : e.key);
    const commandOf = keys => model.commands.find(entry => entry[1].replace(" ", "+") === keys);
    const command = (e.shiftKey && commandOf("Shift+" + name)) || commandOf(name);
    if (!command) return;
    e.preventDefault();
    const message = command[2], movesView = "action" in message || ["step", "match"].includes(message.do);
    if (!e.repeat || movesView) act(message);
  };
  const notify = async () => {  // off until somebody asks for it
    const on = localStorage.getItem("workbench-notices") !== "on" && await Notification.requestPermission() === "granted";
    localStorage.setItem("workbench-notices", on ? "on" : "off");
    model.send_msg({ notices: on });
  };
  model.on("notice", () => {
    if (model.notice && localStorage.getItem("workbench-notices") === "on" && Notification.permission === "granted")
      new Notification("workbench: " + model.image_name, { body: model.notice });
  });
  const copyLink = () => {  // the token of this tab may be the control token
    const link = new URL(window.location.href);
    if (model.share_token) link.searchParams.set("token", model.share_token); else link.searchParams.delete("token");
    copied("Read-only link to this view", link.href);
  };
  const loadLayout = () => {
    const input = Object.assign(document.createElement("input"), { type: "file", accept: ".json,application/json" });
    input.addEventListener("change", async () => {
      const [file] = input.files;
      if (file) model.send_msg({ layout: (await file.slice(0, 4 * LAYOUT_MAX).text()).slice(0, LAYOUT_MAX + 1) });
    });
    input.click();
  };
  model.on("msg:custom", ({ theme }) => { if (theme) { keep(theme); wear(); } });
  const localActions = {
    notify, load: loadLayout,
    theme: turn, sheet, png: () => saveImages("png"), svg: () => saveImages("svg"),
    link: copyLink,
    commands: () => openPalette(dialog, model.commands, act, model.places),
  };
  const act = message => { if (Object.hasOwn(localActions, message.do || "")) localActions[message.do](); else model.send_msg(message); };
  const buttonOf = e => path0(e).find(node => node.dataset && node.dataset.do);
  const keepRepeats = dropRepeats(cell || document), ignoreRedraws = outlastRedraws(cell || document);
  const click = e => {
    const hit = buttonOf(e);
    if (!hit) return;
    e.preventDefault();
    act({ ...hit.dataset });
  };
  const back = () => model.send_msg({ search: window.location.search });
  (cell || window).addEventListener("keydown", key);
  if (!cell) window.addEventListener("popstate", back);
  (cell || document).addEventListener("click", click);
  const placed = () => {
    const { address, replace } = model.place;
    if (cell || !address || address === window.location.search) return;
    if (replace) history.replaceState(null, "", address); else history.pushState(null, "", address);
  };
  model.on("place", placed);
  placed();  // what was set before this page could listen
  model.on("seen", () => {
    const tag = model.seen;
    if (tag) setTimeout(() => {  // it may only just be shown
      for (const view of viewsOf(each => each.model.tags.includes(tag))) view.el.scrollIntoView({ block: "nearest" });
    }, 100);
  });
  model.on("to", () => { if (model.to) window.location.assign(model.to); });
  model.on("text", () => { if (model.text.text) copied(model.text.title, model.text.text); });
  model.on("file", () => {
    if (!model.file.data) return;
    const bytes = Uint8Array.from(atob(model.file.data), char => char.charCodeAt(0));
    save(model.file.name, new Blob([bytes], { type: model.file.type }));
  });
  if (cell) {
    watchKernel(model, cell, wear);
    model.on("remove", () => { clearInterval(naming); system.removeEventListener("change", wear); });
    return;
  }
  window.workbenchLeave = () => {
    window.workbenchLeave = null;
    clearInterval(naming); answered(); keepRepeats(); ignoreRedraws();
    window.removeEventListener("keydown", key);
    window.removeEventListener("popstate", back);
    document.removeEventListener("click", click);
    system.removeEventListener("change", wear);
  };
}
