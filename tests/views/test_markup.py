from typing import Any

import numpy as np
import pytest
from markupsafe import Markup

from workbench.views.markup import html, table_cell, table_row

VALUES = ["<i>'a' & \"b\"", "{} {0} {x}", "", Markup("<b>{}</b>"), -3, True, None, 0.1, np.float32(0.1), ["<"]]


@pytest.mark.parametrize("template", ["<p>{}</p>{}", "{1}{0}{1}", "{{}}{}{}", "{{{}}}", "{!r}{!s}"])
def test_a_template_is_filled_as_markupsafe_fills_it(template: Any) -> None:
    for first in VALUES:
        for second in VALUES:
            filled = html(template, first, second)
            assert type(filled) is Markup and filled == Markup(template).format(first, second)


def test_a_value_is_cut_before_it_is_escaped() -> None:
    assert html("{:.2}", "<<<") == "&lt;&lt;"


def test_only_markup_is_taken_for_a_whole_cell() -> None:
    row = table_row("<td>{}", table_cell("<"), Markup("<b>1</b>"))
    assert row == '<tr><td>&lt;td&gt;{}</td><td class="num">&lt;</td><td><b>1</b></td></tr>'
