"""What a survey means. Each rule gives one finding for all nodes, so that the report fits a screen."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from pyrqlite._plan.determinism.warnings import schema_causes
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate, pluralize
from pyrqlite.admin._diagnosis.survey import (
    Survey,
    SurveyedNode,
    distinct_definitions,
    has_open_transaction,
    part,
)

_MAX_CLOCK_SECONDS = 5.0
_REPAIR = 'see "Repair a node" in the documentation'
_NO_TIME = re.compile(r"([0.]+[a-zµ]*)+")


def summary_of(survey: Survey) -> str:
    """Return one line that says what was examined."""
    if not survey.examined:
        return "No node could be examined."
    if survey.connection.options.is_embedded:
        return "The embedded server, in this process."
    versions = " and ".join(sorted({*_versions(survey).values()})) or "of an unknown version"
    if not survey.members:
        return f"rqlite {versions} at {abbreviate(str(node.address) for node in survey.examined)}."
    voters = pluralize(sum(member.voter for member in survey.members), "voter")
    leader = _leader_name(survey)
    leads = f"node {leader} leads" if leader else "none leads"
    return f"rqlite {versions}: {pluralize(len(survey.members), 'node')}, {voters}, {leads}."


def findings_of(survey: Survey) -> Iterator[Finding]:
    """Yield the errors and the advice."""
    yield from _availability(survey)
    if survey.examined:
        for rule in (_permissions, _progress, _differences, _clocks, _voters, _maintenance):
            yield from rule(survey)


def _nodes(names: Iterable[str]) -> str:
    listed = [*names]
    return f"node{'s' if len(listed) > 1 else ''} {abbreviate(listed)}"


def _leader_name(survey: Survey) -> str | None:
    if survey.leader is not None:
        return survey.leader.name
    return next((each.id for each in survey.members if each.leader and each.reachable), None)


def _lacks_leader(survey: Survey) -> bool:
    """Return whether there is no leader, as far as this user may know."""
    can_tell = survey.members or any("query" not in node.denied for node in survey.examined)
    return bool(can_tell) and not (survey.gateway or _leader_name(survey))


def _availability(survey: Survey) -> Iterator[Finding]:
    if _lacks_leader(survey):
        yield Finding(
            "leader",
            "The cluster has no leader, so it takes no writes.",
            "More than half of the voters must run and reach each other. Start those that are missing. "
            'If they are gone for good, see "Recover from the loss of two nodes" in the documentation.',
        )
    down = [member for member in survey.members if not member.reachable]
    # A node that is down does not tell its address for clients, so the user's addresses cannot be paired with ids.
    alive = {member.api_address for member in survey.members if member.reachable}
    has_wrong_address = len(survey.silent) > len(down) or bool(alive & {*map(str, survey.silent)})
    if down:
        is_in_url = len(survey.silent) == len(down) and not has_wrong_address
        names = (
            each.id if is_in_url else f"{each.id} (Raft address {each.address})" for each in down
        )
        problem = f"The cluster cannot reach {_nodes(names)}."
        if survey.silent and not has_wrong_address:
            problem += f" No node answers at {abbreviate(map(str, survey.silent))}."
        remedy = "Start rqlited there, or mend the network."
        if not _lacks_leader(survey):
            remedy += " If it is gone for good: `pyrqlite remove URL ID`."
        yield Finding("down", problem, remedy)
    if has_wrong_address:
        reasons = (f"{address} ({reason})" for address, reason in survey.silent.items())
        yield Finding(
            "address",
            f"No node answers at {abbreviate(reasons)}.",
            "Start rqlited there, or correct the URL.",
        )
    if survey.blocked:
        yield Finding(
            "blocked",
            f"No status within {survey.wait:g} s from {abbreviate(map(str, survey.blocked))}, "
            "although rqlited runs. "
            "It is busy with a write, or stuck in one.",
            "Check again. If it stays so, read the node's log, and look at its disk and CPU.",
        )
    if survey.foreign_nodes:
        yield Finding(
            "stranger",
            f"The URL names a node outside of this cluster: {abbreviate(map(str, survey.foreign_nodes))}.",
            "It was removed, or has never joined, and has other data. Take it out of the URL.",
        )
    blocked = {*map(str, survey.blocked)}
    seen = {node.name for node in survey.examined}
    seen |= {member.id for member in survey.members if member.api_address in blocked}
    if unseen := [each.id for each in survey.members if each.reachable and each.id not in seen]:
        yield Finding(
            "unexamined",
            f"Not examined, for lack of an address that works from here: {_nodes(unseen)}.",
            "To compare all nodes, run this where their advertised addresses work, or name each in the URL.",
            is_error=False,
        )


def _permissions(survey: Survey) -> Iterator[Finding]:
    def where(permission: str) -> str:
        names = [node.name for node in survey.examined if permission in node.denied]
        return "" if len(names) == len(survey.examined) else f" on {_nodes(names)}"

    denied = {name for node in survey.examined for name in node.denied}
    if "query" in denied:
        yield Finding(
            "login",
            f"The password is wrong, or the user lacks the permission `query`{where('query')}.",
            "Check user and password, and the file that rqlited gets with -auth.",
        )
        return
    if "execute" in denied:
        yield Finding(
            "read-only",
            f"The user lacks the permission `execute`{where('execute')}, and so can only read.",
            "To write, and to try the server's behaviours, add it in the file of -auth.",
            is_error=bool(where("execute")),  # writes would fail after a change of the leader
        )
    if "status" in denied:
        yield Finding(
            "status",
            f"The user lacks the permission `status`{where('status')}. So the driver finds no other nodes, "
            "and this check sees neither voters nor flags.",
            "Add it in the file of -auth, or check as another user.",
            is_error=False,
        )
    elif not survey.members:
        yield Finding(
            "status",
            "No node lists the members of the cluster, so only those of the URL were examined.",
            "If a proxy is in between, let it pass /status and /nodes.",
            is_error=False,
        )


def _progress(survey: Survey) -> Iterator[Finding]:
    def behind(nodes: list[SurveyedNode]) -> str:
        return f"{_nodes(f'{node.name} by {node.lag:,}' for node in nodes)}"

    late = [node for node in survey.examined if node.lag]
    if stuck := [node for node in late if not node.is_moving]:
        yield Finding(
            "stuck",
            f"Behind the leader's log, and no entry applied in {survey.wait:g} s: {behind(stuck)}. "
            "Reads at the level none get old rows there.",
            "Check again, and read the node's log. If it cannot take the leader's snapshot, "
            "give both the same version of rqlite.",
        )
    if slow := [node for node in late if node.is_moving]:
        yield Finding(
            "lag",
            f"More than {survey.wait:g} s behind the leader's log: {behind(slow)}.",
            "Wait until it has caught up. If it does not, look at its disk, CPU and network.",
        )
    troubled = [node for node in survey.examined if node.failure and not node.lag]
    if troubled and not _lacks_leader(survey):
        yield Finding(
            "not-ready",
            f"Not ready: {_nodes(f'{node.name} ({node.failure})' for node in troubled)}.",
            "Read the node's log. It must reach the leader, and be able to take its snapshot.",
        )
    if holding := [node.name for node in survey.examined if has_open_transaction(node)]:
        yield Finding(
            "transaction",
            f"A client has sent BEGIN, and left the transaction open on {_nodes(holding)}. "
            "Later writes fail, or are not committed.",
            "Let that client send COMMIT or ROLLBACK.",
        )


def _versions(survey: Survey) -> dict[str, str]:
    listed = {member.id: member.version for member in survey.members if member.version}
    return listed | {node.name: node.version for node in survey.examined if node.version}


def _disagreement(values: Mapping[str, str]) -> str | None:
    """Return which nodes have which value; None if all have the same."""
    groups = defaultdict(list)
    for name, value in values.items():
        groups[value].append(name)
    described = (f"{value} on {_nodes(names)}" for value, names in groups.items())
    return abbreviate(described, "; ") if len(groups) > 1 else None


def _differences(survey: Survey) -> Iterator[Finding]:
    """Report what must be equal on all nodes and is not: one write may then have different effects on them."""
    yield from _version_differences(survey)
    yield from _flag_differences(survey)
    yield from _schema_differences(survey)


def _version_differences(survey: Survey) -> Iterator[Finding]:
    versions, oldest = _versions(survey), Capabilities()
    for version in versions.values():
        oldest.read_header(version)
    if not oldest.is_supported:
        problem, _, remedy = str(oldest.too_old()).partition(": ")
        yield Finding("old", f"{problem}.", f"{remedy.capitalize()}.")
    if found := _disagreement(versions):
        yield Finding(
            "version",
            f"The versions differ: {found}. One write may store other values on each.",
            "Finish the upgrade, then run `pyrqlite verify`.",
        )


def _flag_differences(survey: Survey) -> Iterator[Finding]:
    nodes = survey.examined
    known = (node for node in nodes if node.foreign_keys is not None)
    if found := _disagreement({n.name: "-fk" if n.foreign_keys else "no -fk" for n in known}):
        yield Finding(
            "foreign-keys",
            f"The flags differ: {found}. One node applies writes that another refuses.",
            f"Run `pyrqlite verify`. Start the others anew, with the leader's flags and no data: {_REPAIR}.",
        )
    extensions = {
        node.name: " + ".join(sorted(part(node.store, "sqlite3.extensions") or ())) or "none"
        for node in nodes
        if part(node.store, "sqlite3")
    }
    if found := _disagreement(extensions):
        yield Finding(
            "extensions",
            f"The extensions differ: {found}. A node drops each write that needs one which it lacks.",
            "Start all nodes with the same -extensions-path, then run `pyrqlite verify`.",
        )


def _schema_differences(survey: Survey) -> Iterator[Finding]:
    nodes = survey.examined
    if len(schemas := distinct_definitions(nodes)) > 1:
        usual = survey.leader and survey.leader.definitions
        usual = usual if usual in schemas else next(iter(schemas))
        names = sorted({name for schema in schemas for name, _ in schema ^ (usual or frozenset())})
        others = (node.name for node in nodes if node.definitions in schemas - {usual})
        yield Finding(
            "schema",
            f"The schema differs on {_nodes(others)}, in {abbreviate(names)}. Writes to these may be lost there.",
            f"Run `pyrqlite verify`, and {_REPAIR}.",
        )


def _clocks(survey: Survey) -> Iterator[Finding]:
    offsets = [
        f"{node.name} ({abs(node.clock_offset):,.0f} s {'ahead' if node.clock_offset > 0 else 'behind'})"
        for node in survey.examined
        if abs(node.clock_offset) > _MAX_CLOCK_SECONDS
    ]
    if offsets:
        yield Finding(
            "clock",
            f"This machine's clock differs from that of {_nodes(offsets)}. "
            "The driver writes the client's time for CURRENT_TIMESTAMP and 'now'.",
            "Set the clocks, for example with NTP.",
        )
    causes = schema_causes(survey.schema) if survey.schema else ()
    ties = [" ".join(cause.key[1:]) for cause in causes if cause.key[0] == "stored ties"]
    nouns = {"check": "a CHECK of", "zone": "the DEFAULT of"}
    if clocks := [
        f"{nouns.get(kind, kind)} {'.'.join(names)}"
        for kind, *names in (cause.key for cause in causes)
        if kind != "stored ties"
    ]:
        yield Finding(
            "trigger",
            f"Each node reads its own clock, time zone or random source in {abbreviate(clocks)}. "
            "So the nodes store other values, and others again after a restart.",
            "Make these values in the program, and bind them.",
        )
    if ties:
        yield Finding(
            "ties",
            f"If rows tie, each node may take other ones in {abbreviate(ties)}.",
            "End the ORDER BY before each LIMIT with a unique key.",
            is_error=False,
        )


def _voters(survey: Survey) -> Iterator[Finding]:
    voters = sum(member.voter for member in survey.members)
    if voters == 2:
        yield Finding(
            "voters",
            "The cluster has two voters, and stops if either of them fails.",
            "Add a third voter.",
        )
    elif voters == 1 and not survey.connection.options.is_embedded:
        yield Finding(
            "voters",
            "The cluster has one voter, and stops if that fails.",
            "If it must not stop, run three.",
            is_error=False,
        )


def _optimizes(arguments: list[str]) -> bool:
    """Return whether a rqlited with this command line runs PRAGMA optimize. Its status does not tell."""
    given = re.findall(r"\0--?auto-optimize-int[=\0]([^\0]*)", "\0".join(arguments))
    return not (given and _NO_TIME.fullmatch(given[-1]))


def _maintenance(survey: Survey) -> Iterator[Finding]:
    nodes = survey.examined
    if names := [node.name for node in nodes if node.arguments and _optimizes(node.arguments)]:
        yield Finding(
            "optimize",
            f"Automatic optimize is on for {_nodes(names)}. A node then chooses plans of its own, "
            "and a write may take other rows there.",
            "Start rqlited with -auto-optimize-int=0, and send ANALYZE as a statement from time to time.",
            is_error=False,
        )
    if names := [node.name for node in nodes if "auto_vacuum" in node.store]:
        yield Finding(
            "vacuum",
            f"Automatic VACUUM is on for {_nodes(names)}. It gives rows other rowids on one node alone.",
            "Start rqlited without -auto-vacuum-int, and send VACUUM as a statement if you need it.",
            is_error=False,
        )
