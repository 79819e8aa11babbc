// A view that is embedded in a notebook or in another app.
const PING_MS = 3000, SILENT_MS = 10000;

const hostsOf = element => {  // from the inside out
  const host = element.getRootNode().host;
  return host ? [host, ...hostsOf(host)] : [];
};

// Calls start with the view's outermost box, once that is in the document.
const whenEmbedded = (model, element, start) => {
  const timer = setInterval(() => {
    const hosts = hostsOf(element), box = hosts.find(host => host.classList.contains("wb-cell"));
    if (!box || !box.isConnected) return;
    clearInterval(timer);
    box.tabIndex = -1;
    hosts.at(-1).dataset.lmSuppressShortcuts = "true";  // in JupyterLab, D D would delete the cell
    start(box);
  }, 50);
  model.on("remove", () => clearInterval(timer));
};

// At most one ping is unanswered, so nothing is sent to a lost kernel, and a busy one finds no backlog.
const watchKernel = (model, box, onTick) => {
  const notice = document.createElement("div");
  notice.className = "wb-lost";
  notice.setAttribute("role", "alert");
  notice.textContent = "The kernel is not responding, so this view is not updating. " +
    "If it is busy, wait; if it was stopped or the notebook was reopened, run the cell again.";
  let sentAt = 0;
  const ping = () => {
    if (model.pong < 0 || !box.isConnected || document.hidden) return;
    if (!sentAt) {
      sentAt = Date.now();
      onTick();
      model.send_msg({ ping: true });
    } else if (Date.now() - sentAt > SILENT_MS && !notice.isConnected) box.shadowRoot.prepend(notice);
  };
  const timer = setInterval(ping, PING_MS);
  model.on("pong", () => { sentAt = 0; notice.remove(); });
  model.on("remove", () => clearInterval(timer));
  ping();
};

// Panel sends the events of a cell in batches, and the kernel drops a whole batch that names a figure which it has
// replaced meanwhile. With one message for each model, no key press or ping is lost with it.
const sendByModel = manager => {
  if (!manager.process_events || Object.hasOwn(manager, "process_events")) return;
  const send = manager.process_events.bind(manager), origin = event => event.model ?? event.msg_data?.origin;
  manager.process_events = () => {
    const events = manager._event_buffer.filter(event => event.sync !== false);  // not what the kernel itself set
    do {
      const other = events.findIndex(event => origin(event) !== origin(events[0]));
      manager._event_buffer = events.splice(0, other < 0 ? events.length : other);
      send();
    } while (events.length);
  };
};

// Panel holds each event of a cell back for 50 ms, which is half of a step of the cursor. Events that come while the
// kernel is at work still wait for its answer, and are sent together.
const sendAtOnce = manager => {
  if (manager.process_events) manager.setv({ debounce: 0 }, { sync: false });
};
