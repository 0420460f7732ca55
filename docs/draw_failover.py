"""Draw failover.svg from a real run: `python docs/draw_failover.py`.

One client inserts rows into a three-node cluster, and the leader is killed after a few seconds.
Requires rqlited and matplotlib.
"""

import time
from contextlib import closing
from pathlib import Path
from threading import Timer

import pyrqlite
from pyrqlite.local_cluster import LocalCluster

PICTURE = Path(__file__).with_name("failover.svg")
SECONDS = 10.0
KILLED_AFTER = 4.0


def measure() -> tuple[list[tuple[float, float]], float]:
    """Return each write's (start, duration) and the time the leader was killed, in seconds."""
    writes = []
    killed = []
    with (
        LocalCluster() as cluster,
        closing(pyrqlite.connect(cluster.url, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        leader = cluster.leader
        assert leader is not None
        start = time.monotonic()

        def kill() -> None:
            killed.append(time.monotonic() - start)
            leader.kill()

        Timer(KILLED_AFTER, kill).start()
        while (began := time.monotonic() - start) < SECONDS:
            connection.execute("INSERT INTO t DEFAULT VALUES")
            writes.append((began, time.monotonic() - start - began))
        [(count,)] = connection.execute("SELECT count(*) FROM t").fetchall()
    assert count == len(writes), (
        f"{len(writes)} writes were acknowledged, {count} are stored"
    )
    return writes, killed[0]


def draw(writes: list[tuple[float, float]], killed: float) -> None:
    """Plot a histogram of completed writes per 0.1 seconds."""
    import matplotlib as mpl

    mpl.use("svg")
    mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "pyrqlite"})
    from matplotlib import pyplot

    gray = "#808080"  # legible on light and dark backgrounds
    figure, axes = pyplot.subplots(figsize=(8, 2.4))
    finished = [began + took for began, took in writes]
    axes.hist(finished, bins=int(SECONDS * 10), range=(0, SECONDS), color="#2f81f7")
    axes.axvline(killed, color="#d1242f", linewidth=2)
    place = (killed, axes.get_ylim()[1])
    axes.annotate(
        "leader killed",
        place,
        xytext=(6, 0),
        textcoords="offset points",
        color="#d1242f",
        verticalalignment="top",
    )
    gap = max(took for _, took in writes)
    axes.set_xlabel(
        f"seconds ({len(writes):,} writes, none lost; the slowest took {gap:.1f} s)",
        color=gray,
    )
    axes.set_ylabel("writes per 0.1 s", color=gray)
    axes.tick_params(colors=gray)
    for name, spine in axes.spines.items():
        spine.set_visible(name in ("left", "bottom"))
        spine.set_color(gray)
    figure.savefig(
        PICTURE, transparent=True, bbox_inches="tight", metadata={"Date": None}
    )


if __name__ == "__main__":
    draw(*measure())
