"""The stored form of a cache entry, and the merge of its concurrent writes. `_cache` sends the requests.

`incr` adds to a counter that expires with the value. The store cannot prolong an addition, so `touch` moves
the counter's sum into the value's record. Concurrent calls of `touch` move overlapping sums. To count the
overlap once, `incr` also stores its writer's running total, a *run*, and a record lists the runs in its sum.

A `touch` writes the value and the sum again, which would undo a concurrent `delete`. So `delete` leaves a
*tombstone*: an expired record that says what it has removed. A later `add` takes that over.

For the same reason, `clear` replaces the cache's *mark*, a random text. A `touch` stores the marks that it
has read in its record, which counts only while the cache has exactly these. Concurrent calls of `clear` leave
several marks, and each of them hides what was touched without it.

All times are those of the members, in seconds since 1970.
"""

import functools
import io
import math
import pickle
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, Self

#: The most runs of an entry. The increments of older ones still count, but cannot be merged any more. A
#: writer continues only a run in the newer half, so that another site does not drop that run meanwhile.
RUNS_MAX = 500

#: The most deleted values that a record names. Earlier ones are deleted by their age.
_DELETED_MAX = 64


class RunId(NamedTuple):
    """The identity of a run. Runs are ordered by their start."""

    start: float
    writer: str

    def encode(self) -> str:
        return f"{self.start} {self.writer}"


class Run(NamedTuple):
    """The number and the sum of a writer's consecutive increments. Of two states, the greater is later."""

    calls: int = 0
    total: int = 0


class Deleted(NamedTuple):
    """The values that a tombstone deletes, by their times `written`."""

    #: A deleted `set` had beaten all earlier values.
    until: float = 0
    values: frozenset[float] = frozenset()
    #: When a concurrent `touch` of these values will have expired.
    kept_until: float = 0

    def covers(self, written: float) -> bool:
        return written <= self.until or written in self.values

    def union(self, other: "Deleted") -> "Deleted":
        values = sorted(self.values | other.values)
        until = max(self.until, other.until, *values[:-_DELETED_MAX])
        return Deleted(until, frozenset(values[-_DELETED_MAX:]), max(self.kept_until, other.kept_until))


@dataclass(frozen=True)
class Record:
    """A stored value, or a tombstone."""

    #: The time of `set` or `add`. The latest value wins. `touch` keeps this time, so that it never hides a
    #: concurrent `set`.
    written: float
    #: The increments that `touch` has moved here from the counter.
    increments: int
    #: When the value expires. Reads check this themselves, because the store deletes a little later.
    deadline: float
    pickled: bytes
    #: Only runs that start after this time are merged. A `set` may have replaced a part of an earlier one.
    since: float
    #: The times `written` of the concurrent values that this record stands for, including its own.
    origins: frozenset[float]
    #: The runs after `since` that `increments` includes.
    runs: dict[RunId, Run] = field(default_factory=dict)
    deleted: Deleted = field(default_factory=Deleted)
    #: The parts of `runs` that were deleted, and so are subtracted from `increments` again.
    cleared: dict[RunId, Run] = field(default_factory=dict)
    #: The cache's marks when this value was read to be written again, or `None` for a new value.
    marks: frozenset[str] | None = None

    @classmethod
    def new(cls, pickled: bytes, now: float, deadline: float) -> Self:
        """Returns the record for `set`, which replaces a value without having read it."""
        return cls(now, 0, deadline, pickled, now, frozenset([now]))

    @classmethod
    def decode(cls, data: bytes, now: float) -> Self:
        stream = io.BytesIO(data)
        written, increments, deadline, pickled = pickle.load(stream)
        if stream.tell() == len(data):
            # Without a list of runs, the sum can include any run that has started so far.
            since = now if increments else written
            return cls(written, increments, deadline, pickled, since, frozenset([written]))

        since, origins, runs, deleted, cleared = pickle.load(stream)
        deleted = Deleted(*deleted)
        runs, cleared = _decode_runs(runs), _decode_runs(cleared)
        origins = frozenset(origins)
        marks = frozenset(pickle.load(stream)) if stream.tell() < len(data) else None
        return cls(written, increments, deadline, pickled, since, origins, runs, deleted, cleared, marks)

    def encode(self) -> bytes:
        value = (self.written, self.increments, self.deadline, self.pickled)
        runs, cleared = _encode_runs(self.runs), _encode_runs(self.cleared)
        history = (self.since, list(self.origins), runs, tuple(self.deleted), cleared)

        # The marks come last, where a worker that does not know them stops reading.
        marks = b"" if self.marks is None else pickle.dumps(sorted(self.marks))
        return pickle.dumps(value) + pickle.dumps(history) + marks

    def without_value(self) -> Self:
        """Returns the tombstone that this record has taken over."""
        return replace(self, increments=0, deadline=0, pickled=b"", runs=self.cleared, marks=None)


class Progress(NamedTuple):
    """A field in the map of runs: the state of a run after its latest `incr`."""

    run: Run
    #: The time `written` of the value that was incremented.
    origin: float
    #: When this field and the increment expire.
    deadline: float

    @classmethod
    def decode(cls, text: str) -> Self:
        calls, total, origin, deadline = text.split()
        return cls(Run(int(calls), int(total)), float(origin), float(deadline))

    def encode(self) -> str:
        return f"{self.run.calls} {self.run.total} {self.origin} {self.deadline}"


class Entry:
    """The keys of an entry, from one state of a replica."""

    def __init__(
        self,
        records: list[Record],
        increments: int,
        fields: dict[str, str],
        claims: set[str],
        has_events: bool,
        marks: frozenset[str],
        context: str,
        now: float,
    ) -> None:
        self.claims, self.has_events, self.context = claims, has_events, context
        #: The cache's marks, and the time of the read.
        self.marks, self.now = marks, now

        self._records = []
        for record in records:
            if record.deadline > now and record.marks in (None, marks):
                self._records.append(record)
            elif record.deleted.kept_until > now:
                self._records.append(record.without_value())

        self._progress = {}
        for name, text in fields.items():
            start, writer = name.split()
            self._progress[RunId(float(start), writer)] = Progress.decode(text)

        merged = self._merged = self._merge(increments) if self._records else None
        #: A record that can replace all that was read, or `None` if the entry has no value.
        self.record = merged if merged and merged.deadline else None

    def value(self, default: Any = None) -> Any:
        if self.record is None:
            return default
        value, increments = pickle.loads(self.record.pickled), self.record.increments
        return value + increments if increments and isinstance(value, int | float) else value

    def tombstone(self, kept_until: float) -> Record | None:
        """Returns the record that deletes all that was read, or `None` if there was no record."""
        if self._merged is None:
            return None

        deleted = self._merged.deleted
        if record := self.record:
            is_set = record.since >= record.written
            deleted = deleted.union(Deleted(record.written if is_set else 0, record.origins, kept_until))
        return replace(self._merged, deleted=deleted, cleared=self._merged.runs).without_value()

    def first_record(self, new: Record) -> Record:
        """Returns the record for `add`, which has found no value, and merges with concurrent ones."""
        tombstone = self.tombstone(0)
        if tombstone is None:
            return replace(new, since=0)

        # The value must follow the deleted ones, even if this member's clock is behind.
        last_deleted = max([tombstone.deleted.until, *tombstone.deleted.values])
        written = max(new.written, math.nextafter(last_deleted, math.inf))
        origins = frozenset([written])
        return replace(
            tombstone, written=written, deadline=new.deadline, pickled=new.pickled, origins=origins
        )

    def has_increments_before(self, deadline: float) -> bool:
        """Tells whether some increments expire before this time, because they overlapped with a `touch`."""
        deadlines = [record.deadline for record in self._records if record.runs != record.cleared]
        deadlines += [progress.deadline for progress in self._progress.values()]
        return min(deadlines, default=math.inf) < deadline

    def next_increment(self, writer: str, delta: int) -> tuple[RunId, Progress, list[RunId]]:
        """Returns the field that goes with an increment, and the fields that are no longer needed."""
        record = self.record
        assert record, "only a value can be incremented"

        for run_id in sorted(record.runs, reverse=True)[: RUNS_MAX // 2]:
            if run_id.writer == writer:
                run = Run(record.runs[run_id].calls + 1, record.runs[run_id].total + delta)
                return run_id, Progress(run, record.written, record.deadline), []

        # The new run must be the newest one, even if this member's clock is behind.
        latest = max(record.written, record.since, *(run_id.start for run_id in record.runs))
        run_id = RunId(max(self.now, math.nextafter(latest, math.inf)), writer)
        obsolete = sorted(self._progress.keys() - record.runs.keys())[:RUNS_MAX]
        return run_id, Progress(Run(1, delta), record.written, record.deadline), obsolete

    def _merge(self, increments: int) -> Record:
        """Merges the concurrent records, and moves `increments`, the sum of the counter, into the result.

        Its deadline is 0 if no value is left.
        """
        # Most entries are one value that nobody has incremented or deleted.
        first, *others = self._records
        has_history = first.runs or first.cleared or first.deleted.covers(first.written)
        if first.deadline and not (others or increments or self._progress or has_history):
            return first

        deleted = functools.reduce(Deleted.union, (record.deleted for record in self._records))
        values = [
            record for record in self._records if record.deadline and not deleted.covers(record.written)
        ]
        candidates = values or self._records
        latest = max(candidates, key=lambda one: (one.written, one.increments, one.pickled, one.encode()))
        since = max(record.since for record in self._records)

        runs, cleared = dict(latest.runs), dict(latest.cleared)
        for record in self._records:
            increments += _advance(runs, record.runs, since) - _advance(cleared, record.cleared, since)

        deadline, origins = 0.0, latest.origins
        for record in values:
            origins |= record.origins
            is_counted = any(run_id.start > since for run_id in record.runs)
            if record.written == latest.written or is_counted:
                deadline = max(deadline, record.deadline)

        # The counter has these increments already. If their value has gone without a tombstone, nobody knows
        # how much of the run went with it.
        for run_id, progress in self._progress.items():
            if progress.origin in origins or deleted.covers(progress.origin) or run_id.start > latest.written:
                runs[run_id] = max(progress.run, runs.get(run_id, Run()))

        if len(runs) >= RUNS_MAX:
            since = max(since, sorted(runs)[-RUNS_MAX].start)
        return replace(
            latest,
            increments=latest.increments + increments,
            deadline=deadline,
            since=since,
            origins=origins,
            runs={run_id: run for run_id, run in runs.items() if run_id.start > since},
            deleted=deleted,
            cleared={run_id: run for run_id, run in cleared.items() if run_id.start > since},
        )


def _advance(known: dict[RunId, Run], others: dict[RunId, Run], since: float) -> int:
    """Takes over the later states of the runs after `since`, and returns the sum of their new increments."""
    gain = 0
    for run_id, run in others.items():
        before = known.get(run_id, Run())
        if run_id.start > since and run > before:
            gain += run.total - before.total
            known[run_id] = run
    return gain


def _encode_runs(runs: dict[RunId, Run]) -> list[tuple[float, str, int, int]]:
    return [(*run_id, *run) for run_id, run in runs.items()]


def _decode_runs(runs: list[tuple[float, str, int, int]]) -> dict[RunId, Run]:
    return {RunId(start, writer): Run(calls, total) for start, writer, calls, total in runs}
