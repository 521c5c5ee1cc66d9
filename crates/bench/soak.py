#!/usr/bin/env python3
"""Tests that memory and disk stay flat over ten million sessions with one update each, while one of three members
is absent for most of them.

Samples each member, and writes DIR/soak.csv and DIR/soak.svg. At the end, the absent member has returned by itself,
all members have each update exactly once, and a session from the beginning continues. Memory and disk in the last
third of the absence must not exceed those before by more than a quarter. CHINWAG can name the program, SOAK_DIR the
directory, and SOAK_SETTINGS further lines for the section [replica].

    crates/bench/soak.py [--no-aims] [SESSIONS [AWAY-FROM AWAY-UNTIL]]    10000000 500000 9500000

With --no-aims, memory and disk may grow, as they do in a short run.
"""
import json, os, shutil, socket, subprocess, sys, tempfile, time

sys.dont_write_bytecode = True
import programs

HAS_AIMS = "--no-aims" not in sys.argv
NUMBERS = [int(word) for word in sys.argv[1:] if word != "--no-aims"]
SESSIONS, FROM, UNTIL = NUMBERS + [10_000_000, 500_000, 9_500_000][len(NUMBERS):]
CHINWAG = programs.chinwag()
PICTURE = os.environ.get("SOAK_DIR", programs.TARGET / "soak")
CLIENTS, DRAIN_SECONDS, GROWTH_MAX = "256", 600, 1.25
# The columns of the samples, after the time and the number of sessions.
MEMORY, DISK, LOG = 2, 5, 8


def main():
    os.makedirs(PICTURE, exist_ok=True)
    work = tempfile.mkdtemp(dir=PICTURE)  # Avoid /tmp, because it may be in memory.
    replicas, loads = [], []
    try:
        write_configurations(work)
        replicas = [start(work, i) for i in range(3)]
        wait_until_ready(work)
        call(work, "update", "--session", f"{work}/idle", "add", "1")
        rows = soak(work, replicas, loads)
        write_table(rows)
        draw(rows)
        call(work, "update", "--session", f"{work}/idle", "add", "1")
        sums = [int(call(work, "query", "--session", f"{work}/idle", "--replica", str(i), "value")) for i in range(3)]
        assert sums == [rows[-1][1] + 1] * 3, f"{rows[-1][1] + 1} updates, but the sums are {sums}"
        print(f"{rows[-1][1]:,} sessions in {rows[-1][0]:.0f} s; all sums are exact, and the idle session continues")
        if HAS_AIMS:
            judge(rows)
    finally:
        for process in replicas + loads:
            if process.poll() is None:
                process.kill()
        shutil.rmtree(work)


def write_configurations(work):
    sockets = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(3)]
    for s in sockets:
        s.bind(("127.0.0.1", 0))
    addresses = json.dumps([f"127.0.0.1:{s.getsockname()[1]}" for s in sockets])
    common = f'cluster = "soak"\nservice = "counter"\nreplicas = {addresses}\n'
    open(f"{work}/cluster.toml", "w").write(common)
    for i in range(3):
        settings = os.environ.get("SOAK_SETTINGS", "")
        open(f"{work}/rm{i}.toml", "w").write(f'{common}[replica]\nid = {i}\ndata_dir = "rm{i}"\n{settings}\n')
        open(f"{PICTURE}/rm{i}.log", "w").close()
    files = [f"{work}/rm{i}.toml" for i in range(3)]
    subprocess.run([CHINWAG, "init", "--config", *files], check=True, stdout=subprocess.DEVNULL)


def start(work, i):
    return subprocess.Popen([CHINWAG, "serve", "--config", f"{work}/rm{i}.toml"],
                            stderr=open(f"{PICTURE}/rm{i}.log", "a"))


def wait_until_ready(work):
    end = time.time() + 60
    while not all(ask(work)):
        assert time.time() < end, f"the members did not start within a minute; their logs are in {PICTURE}"
        time.sleep(0.1)


def start_load(work):
    return subprocess.Popen([CHINWAG, "bench", "update", "--config", f"{work}/cluster.toml", "--replica", "0",
                             "--new-sessions", "--clients", CLIENTS, "--seconds", "3600"], stdout=subprocess.DEVNULL)


def call(work, command, *words, check=True):
    words = [CHINWAG, command, "--config", f"{work}/cluster.toml", *words]
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=check).stdout


def soak(work, replicas, loads):
    """Samples each second until all logs are empty: time, sessions, and each member's memory, disk and log."""
    rows, began, away, ended = [], time.time(), False, None
    while True:
        # One load runs for an hour at most.
        if not ended and (not loads or loads[-1].poll() == 0):
            loads.append(start_load(work))
        time.sleep(1)
        status = ask(work)
        held = sum(status[0]["replica_ts"]) if status[0] else rows[-1][1] if rows else 0
        now = time.time() - began
        rows.append([now, held] + [memory(p) for p in replicas] + [disk(f"{work}/rm{i}") for i in range(3)]
                    + [s["log"] if s else None for s in status])
        if os.environ.get("SOAK_VERBOSE"):
            print(*(x if isinstance(x, int) or x is None else round(x) for x in rows[-1]), file=sys.stderr)
        if not away and held >= FROM:
            replicas[2].kill()
            replicas[2].wait()
            away = True
        elif away and held >= UNTIL and replicas[2].returncode == -9:
            replicas[2] = start(work, 2)
        if not ended and loads[-1].poll():
            sys.exit("the load has failed")
        if not ended and held >= SESSIONS and replicas[2].returncode != -9:
            loads[-1].kill()
            ended = now
        if ended and all(s and s["log"] == 0 for s in status) and len({str(s["value_ts"]) for s in status}) == 1:
            return rows
        if ended and now > ended + DRAIN_SECONDS:
            sys.exit(f"not idle {DRAIN_SECONDS} s after the last update: {status}")


def ask(work):
    told = subprocess.run([CHINWAG, "status", "--json", "--config", f"{work}/cluster.toml"], capture_output=True, text=True)
    lines = [json.loads(line) for line in told.stdout.splitlines()]
    by_replica = {line["replica"]: line.get("status") for line in lines}
    return [by_replica.get(i) for i in range(3)]


def memory(process):
    if process.poll() is not None:
        return None
    for line in open(f"/proc/{process.pid}/status"):
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) / 1024


def disk(directory):
    # A compaction can delete a file meanwhile.
    return int(subprocess.run(["du", "-sk", directory], capture_output=True, text=True).stdout.split()[0]) / 1024


def write_table(rows):
    with open(f"{PICTURE}/soak.csv", "w") as file:
        columns = [f"rm{i}_{what}" for what in ("memory_mib", "disk_mib", "log") for i in range(3)]
        file.write(",".join(["seconds", "sessions", *columns]) + "\n")
        for row in rows:
            file.write(",".join("" if x is None else f"{x:.1f}" if isinstance(x, float) else str(x) for x in row) + "\n")


def draw(rows):
    panels = [panel(rows, MEMORY, "resident memory, MiB"), panel(rows, DISK, "data directory, MiB")]
    body = "".join(f'<g transform="translate(0,{220 * n})">{text}</g>' for n, text in enumerate(panels))
    open(f"{PICTURE}/soak.svg", "w").write(
        '<svg xmlns="http://www.w3.org/2000/svg" width="720" height="450" viewBox="0 0 720 450" font-family="sans-serif" '
        f'font-size="12"><rect width="720" height="450" fill="white"/>{body}'
        '<text x="700" y="444" text-anchor="end">sessions, millions</text></svg>\n')


def panel(rows, column, title):
    left, right, top, bottom = 50, 700, 30, 190
    most = max(value for row in rows for value in row[column:column + 3] if value)
    x = lambda sessions: left + (right - left) * sessions / rows[-1][1]
    y = lambda value: bottom - (bottom - top) * value / most
    away = [row[1] for row in rows if row[MEMORY + 2] is None]
    parts = [f'<rect x="{x(away[0]):.0f}" y="{top}" width="{x(away[-1]) - x(away[0]):.0f}" height="{bottom - top}" fill="#eee"/>'
             f'<text x="{(left + right) / 2:.0f}" y="{top - 6}" text-anchor="middle">rm2 is absent</text>'] if away else []
    # Colours that are told apart by colour-blind people (Okabe and Ito).
    for i, colour in enumerate(["#0072B2", "#E69F00", "#009E73"]):
        path, pen = "", "M"
        for row in rows:
            path += "" if row[column + i] is None else f"{pen}{x(row[1]):.1f},{y(row[column + i]):.1f}"
            pen = "M" if row[column + i] is None else "L"
        parts.append(f'<path d="{path}" fill="none" stroke="{colour}" stroke-width="1.5"/>'
                     f'<text x="{right - 110 + 40 * i}" y="{top - 6}" fill="{colour}">rm{i}</text>')
    for k in range(5):
        parts.append(f'<text x="{left - 6}" y="{y(most * k / 4) + 4:.0f}" text-anchor="end">{most * k / 4:.0f}</text>'
                     f'<text x="{x(rows[-1][1] * k / 4):.0f}" y="{bottom + 16}" text-anchor="middle">{rows[-1][1] * k / 4e6:.1f}</text>')
    return "".join(parts) + f'<path d="M{left},{top}V{bottom}H{right}" fill="none" stroke="#888"/><text x="{left}" y="{top - 6}">{title}</text>'


def judge(rows):
    late = UNTIL - (UNTIL - FROM) // 3
    parts = [row for row in rows if row[1] < late], [row for row in rows if late <= row[1] < UNTIL]
    grew = False
    for what, column in ("memory", MEMORY), ("disk", DISK):
        before, after = (max(value for row in part for value in row[column:column + 2]) for part in parts)
        print(f"{what} of rm0 and rm1: {before:.0f} MiB at most up to {late:,} sessions, {after:.0f} MiB until rm2 returns")
        grew |= after > GROWTH_MAX * before
    print(f"longest log: {max(value or 0 for row in rows for value in row[LOG:]):,} records")
    if grew:
        sys.exit("memory or disk has grown with the number of sessions")


main()
