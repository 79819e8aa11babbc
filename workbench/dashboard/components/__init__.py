"""Components that several pages share: style, widgets, forms, vitals."""
