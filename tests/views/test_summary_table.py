from tests.analysis.runs import CONFIG, simulated, with_evals
from workbench.analysis import summary
from workbench.analysis.reports import overview
from workbench.analysis.tables import tables_of_records
from workbench.cli.overview import summary_lines
from workbench.dashboard.replay.result import CARDS, sums_html
from workbench.views.run_heading import build_heading
from workbench.views.summary_table import quantity, summary_rows


def test_terminal_and_page_show_the_labels_and_values_of_the_summary():
    tables = tables_of_records(with_evals(simulated()), CONFIG)
    report = overview(tables)
    numbers = summary(tables)
    lines = dict(summary_lines(report))
    page = sums_html(report)
    for key in ("merged_share", "goodput", "participation_of_possible"):
        label = quantity(key).label
        value = f"{numbers[key] * 100:.1f} %"
        assert lines[label].startswith(value)
        is_in_card = f'>{label}</div><div class="number">{value}<' in page
        assert is_in_card if key in CARDS else value in [figure.value for figure in build_heading(report).figures]
    assert all(summary_rows(report)[key].help for key in CARDS)
