"""SIGTERM in a user's program: long work ends cleanly, then the program does, and its own handler stays."""

import signal

import pytest

from workbench.utils.interrupts import Terminated, first_interrupt, sigterm_as_interrupt


def test_sigterm_lets_the_work_end_and_then_ends_the_program():
    seen = []
    with pytest.raises(Terminated), first_interrupt() as interrupted:
        for _ in range(3):
            seen.append(interrupted())
            signal.raise_signal(signal.SIGTERM)
    assert seen == [False, True, True]
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_a_command_goes_on_to_report_its_partial_result():
    with sigterm_as_interrupt(), first_interrupt() as interrupted:
        signal.raise_signal(signal.SIGTERM)
    assert interrupted()


def test_a_handler_of_the_application_stays():
    received = []
    before = signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
    try:
        with sigterm_as_interrupt(), first_interrupt() as interrupted:
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert (received, interrupted()) == ([signal.SIGTERM], False)
