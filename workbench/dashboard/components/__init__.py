"""Components that several pages share.

`style` makes the HTML, `widgets` are those with JavaScript, `fields` are forms made from settings, `layouts` hides
panes and orders lanes, `metrics` are the numbers at the top, `callbacks` runs a view in a server or in a kernel.
"""
