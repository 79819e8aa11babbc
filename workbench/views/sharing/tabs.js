// Tabs that take turns in one timeline. The address may name one: scenes.html#kill.
for (const tabbed of document.querySelectorAll(".tabbed")) {
  const tabs = [...tabbed.querySelectorAll("[role=tab]")], texts = tabbed.querySelectorAll(".tab-text");
  const states = JSON.parse(tabbed.lastElementChild.textContent), { timeline } = tabbed.querySelector("[data-timeline]");
  const mayMove = !matchMedia("(prefers-reduced-motion: reduce)").matches;
  const choose = chosen => {
    tabs.forEach((tab, number) => {
      tab.setAttribute("aria-selected", number === chosen);
      tab.tabIndex = number === chosen ? 0 : -1;
      texts[number].hidden = number !== chosen;
    });
    const state = states[chosen], playing = Boolean(state.playing) && mayMove;
    const fresh = { cursor_s: null, view: null, selection: null, learner: -1, what_ifs: [], subject: "" };
    timeline.update({ ...fresh, ...state, playing, ...(playing ? { cursor_s: state.data.window[0] } : {}) });
  };
  tabs.forEach((tab, number) => {
    tab.addEventListener("click", () => choose(number));
    tab.addEventListener("keydown", ({ key }) => {
      const next = tabs[number + { ArrowLeft: -1, ArrowRight: 1 }[key]];
      next?.focus();
      next?.click();
    });
  });
  choose(Math.max(0, tabs.findIndex(tab => "#" + tab.textContent.toLowerCase().replaceAll(" ", "-") === location.hash)));
}

// A frame of the same origin takes the height of its content.
if (window.frameElement) {
  const main = document.querySelector("main");
  new ResizeObserver(() => { frameElement.style.height = main.offsetHeight + "px"; }).observe(main);
}
