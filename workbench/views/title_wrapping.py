"""Bokeh draws a title on one line, and cuts it off at the figure's edge. Only the browser knows where that is."""

from bokeh.models import CustomJS, Plot

CALLBACK_NAME = "wrap_title"

# A title begins above the frame, so long tick labels leave it less room. The wrapped text stays in this browser.
_WRAP_TITLE = r"""
const EDGE_MARGIN_PX = 4;
let last = {};

export default async (_args, figure, _data, {index}) => {
  const title = figure.title;
  const view = index.find_one(figure);
  const titleView = typeof title?.text === "string" ? index.find_one(title) : null;
  if (view == null || titleView == null) return;

  const room = view.bbox.width - view.frame.bbox.left - EDGE_MARGIN_PX;
  const context = document.createElement("canvas").getContext("2d");
  context.font = titleView.visuals.text.font_value();
  const wrap = paragraph => {
    const lines = [];
    for (const word of paragraph.split(" ")) {
      const longer = `${lines.at(-1)} ${word}`;
      if (lines.length > 0 && context.measureText(longer).width <= room) lines[lines.length - 1] = longer;
      else lines.push(word);
    }
    return lines;
  };

  const original = title.text === last.wrapped ? last.original : title.text;
  const wrapped = original.split("\n").flatMap(wrap).join("\n");
  last = {original, wrapped};
  if (wrapped === title.text) return;

  title.setv({text: wrapped}, {sync: false});
  await titleView.ready;
  view.invalidate_layout(); // Bokeh would keep the height of the former title
};
"""


def wrap_title_in_browser(figure: Plot) -> None:
    """Break a figure's title into lines that fit, whenever its width changes. A second call does nothing."""
    callbacks = figure.js_property_callbacks.get("change:inner_width", ())
    if not any(callback.name == CALLBACK_NAME for callback in callbacks):
        figure.js_on_change("inner_width", CustomJS(code=_WRAP_TITLE, name=CALLBACK_NAME))
