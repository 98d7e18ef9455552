"""Durations, as seconds or as a `timedelta`."""

import math
from datetime import timedelta
from typing import TypeAlias

Duration: TypeAlias = float | timedelta


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def ttl_of(duration: Duration) -> int:
    """Nodes count whole seconds. Rounding up never lets a value or a lease end early."""
    exact = seconds(duration)
    if isinstance(exact, bool):
        raise TypeError("a time to live is a number of seconds or a timedelta")
    if not isinstance(exact, float):
        return exact
    if not math.isfinite(exact):
        raise ValueError(f"{exact} can't be a time to live: use a positive number of seconds")
    return math.ceil(exact)
