"""Every entry reads a decimal number with a suffix or a unit exactly."""

import random
from fractions import Fraction

import pytest

from workbench.cluster_sim.hardware import number_in
from workbench.config import ConfigError, load
from workbench.config.length.budgets import parse_until
from workbench.config.typed_numbers import seconds_of, unquoted_numbers
from workbench.dashboard.components.fields import typed
from workbench.importers.console import parse_line

POWERS = {"k": 3, "K": 3, "M": 6, "G": 9, "T": 12}
READERS = {
    "set": (lambda text: load(sets=[f"until.tokens={text}"]).until.tokens, "kKM"),
    "keyword": (lambda text: load(until_tokens=text).until.tokens, "kKM"),
    "until": (lambda text: parse_until([f"tokens={text}"])["tokens"], "kKM"),
    "form": (lambda text: typed({"until.tokens": text})[0]["until.tokens"], "kKM"),
    "sweep": (unquoted_numbers, "kKM"),
    "simulator": (lambda text: number_in("tokens", text), "kMGT"),
}
"""Each function that reads a count, with its suffixes."""


def draw_whole_numbers(suffixes, digits_max):
    """Yield texts such as ``4.1M`` with their values, from integer arithmetic alone."""
    rng = random.Random(0)
    for _ in range(100):
        suffix = rng.choice(suffixes)
        whole = rng.randrange(1, 10 ** rng.randint(1, digits_max - POWERS[suffix]))
        places = rng.randint(1, POWERS[suffix])
        decimals = rng.randrange(10**places)
        value = (whole * 10**places + decimals) * 10 ** (POWERS[suffix] - places)
        yield f"{whole}.{decimals:0{places}}{suffix}", value


@pytest.mark.parametrize("entry", READERS)
def test_a_whole_number_with_a_suffix_is_read_exactly(entry):
    read, suffixes = READERS[entry]
    for text, value in [("4.1M", 4_100_000), *draw_whole_numbers(suffixes, digits_max=18)]:
        number = read(text)
        assert (text, number, type(number)) == (text, value, int)


def test_floats_and_imported_logs_take_suffixes_exactly():
    for text, value in draw_whole_numbers("kM", digits_max=15):
        assert load(sets=[f"virtual.bandwidth={text}"]).virtual.bandwidth == value
    for text, value in draw_whole_numbers("kMG", digits_max=15):
        assert parse_line(f"step=1 loss=2.5 tokens={text}")["tokens"] == value


@pytest.mark.parametrize(("unit", "unit_s"), [("ms", Fraction(1, 1000)), ("min", 60), ("h", 3600), ("d", 86400)])
def test_whole_seconds_are_exact_and_other_durations_keep_their_released_bits(unit, unit_s):
    for hundredths in range(1000):
        text = f"{hundredths // 100}.{hundredths % 100:02}{unit}"
        exact = Fraction(hundredths, 100) * unit_s
        as_released = hundredths / 100 * float(unit_s)
        assert seconds_of(text) == (exact if exact.denominator == 1 else as_released), text


@pytest.mark.parametrize(
    "setting",
    [
        "until.tokens=4.1234k",
        "until.tokens=4.00000000000000000001M",
        "until.tokens=1e999999999M",
        "until.tokens=nanM",
        "until.tokens=M",
        "virtual.bandwidth=1,500k",
        "until.seconds=5M",
    ],
)
def test_what_is_no_such_number_is_refused(setting):
    with pytest.raises(ConfigError) as refusal:
        load(sets=[setting])
    assert refusal.value.key == setting.partition("=")[0]


@pytest.mark.parametrize("text", ["0,500", "1e-400"])
def test_a_fraction_is_no_count_however_it_is_written(text):
    with pytest.raises(ConfigError) as refusal:
        load(sets=[f"until.tokens={text}"])
    assert refusal.value.code == "wrong_type"
