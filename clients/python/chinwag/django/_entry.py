"""The stored form of a cache entry, and the merge of its concurrent writes. `_cache` sends the requests.

`incr` adds to a counter that expires with the value. The store cannot prolong an addition, so `touch` moves
the counter's sum into the value's record. Concurrent calls of `touch` move overlapping sums. To count the
overlap once, `incr` also stores its writer's running total, a *run*, and a record lists the runs in its sum.
"""

import io
import math
import pickle
import time
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, Self

#: The most runs of an entry. The increments of older ones still count, but cannot be merged any more. A
#: writer continues only a run in the newer half, so that another site does not drop that run meanwhile.
RUNS_MAX = 500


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


@dataclass(frozen=True)
class Record:
    """A stored value."""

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

    @classmethod
    def new(cls, value: Any, deadline: float, *, replaces: bool) -> Self:
        """Returns the record for `set`, which replaces a value, or for `add`, which has found none."""
        now = time.time()
        return cls(now, 0, deadline, pickle.dumps(value), now if replaces else 0, frozenset([now]))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        stream = io.BytesIO(data)
        written, increments, deadline, pickled = pickle.load(stream)
        if stream.tell() == len(data):
            # Without a list of runs, the sum can include any run that has started so far.
            since, origins, runs = time.time() if increments else written, [written], []
        else:
            since, origins, runs = pickle.load(stream)

        included = {RunId(*run[:2]): Run(*run[2:]) for run in runs}
        return cls(written, increments, deadline, pickled, since, frozenset(origins), included)

    def encode(self) -> bytes:
        value = (self.written, self.increments, self.deadline, self.pickled)
        runs = [(*run_id, *run) for run_id, run in self.runs.items()]
        return pickle.dumps(value) + pickle.dumps((self.since, list(self.origins), runs))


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
        self, values: list[bytes], increments: int, fields: dict[str, str], claims: set[str], context: str
    ) -> None:
        self.claims, self.context = claims, context
        self._records = [record for record in map(Record.decode, values) if record.deadline > time.time()]
        self._progress = {}
        for name, text in fields.items():
            start, writer = name.split()
            self._progress[RunId(float(start), writer)] = Progress.decode(text)

        #: A record that can replace all that was read, or `None` if the entry has no value.
        self.record = self._merge(increments) if self._records else None

    def value(self, default: Any = None) -> Any:
        if self.record is None:
            return default
        value, increments = pickle.loads(self.record.pickled), self.record.increments
        return value + increments if increments and isinstance(value, int | float) else value

    def has_increments_before(self, deadline: float) -> bool:
        """Tells whether some increments expire before this time, because they overlapped with a `touch`."""
        deadlines = [record.deadline for record in self._records if record.runs]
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

        # The new run must be the newest one, even if this clock is behind.
        latest = max(record.written, record.since, *(run_id.start for run_id in record.runs))
        run_id = RunId(max(time.time(), math.nextafter(latest, math.inf)), writer)
        obsolete = sorted(self._progress.keys() - record.runs.keys())[:RUNS_MAX]
        return run_id, Progress(Run(1, delta), record.written, record.deadline), obsolete

    def _merge(self, increments: int) -> Record:
        """Merges the concurrent records, and moves `increments`, the sum of the counter, into the result."""
        latest = max(self._records, key=lambda one: (one.written, one.increments, one.pickled, one.encode()))
        since = max(record.since for record in self._records)
        deadline, origins = latest.deadline, latest.origins

        runs = dict(latest.runs)
        for record in self._records:
            for run_id, run in record.runs.items():
                known = runs.get(run_id, Run())
                if run_id.start > since and run > known:
                    increments += run.total - known.total
                    runs[run_id] = run

            origins |= record.origins
            is_counted = any(run_id.start > since for run_id in record.runs)
            if record.written == latest.written or is_counted:
                deadline = max(deadline, record.deadline)

        # The counter has these increments already. A run on a deleted value has lost some to the deletion.
        for run_id, progress in self._progress.items():
            if progress.origin in origins or run_id.start > latest.written:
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
        )
