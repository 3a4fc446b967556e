"""The geometry of the benches' charts."""

from xml.etree import ElementTree

import pytest

from cluster.bench.charts import Bars, Chart, side_by_side
from cluster.bench.page import Section, as_svg, bar


def bars_of(svg):
    found = ElementTree.fromstring(svg).findall(".//{*}rect[@x]")
    return [(float(x.get("x")), float(x.get("width"))) for x in found]


def test_the_bars_of_a_table_share_their_baseline():
    rows = [("a", 1, bar(0.5)), ("a much <longer> name", 12_345, bar(1))]
    (left, half), (same, whole) = bars_of(as_svg([Section("t", (), ("CASE", "N", ""), rows)]))
    assert (left, 2 * half) == (same, whole)


def test_bars_begin_at_zero_and_are_proportional():
    (left, third), (same, whole) = bars_of(side_by_side([Bars("<t>", {"a & b": 10, "c": 30})]))
    assert (left, 3 * third) == (same, whole)


@pytest.mark.parametrize("top", [0.0003, 0.6, 1, 9.25, 60, 1_050, 15.2e6])
def test_a_linear_axis_begins_at_zero_and_its_curve_fills_most_of_it(top):
    chart = Chart("", {"falls": {3: top, 11: top * 0.75}}, linear=True)
    assert chart.share(0) == 0
    assert 0.6 < chart.share(top) <= 1
    assert chart.share(top * 0.75) == pytest.approx(0.75 * chart.share(top))
    assert 3 <= len(set(chart.ticks.values())) == len(chart.ticks) <= 7
