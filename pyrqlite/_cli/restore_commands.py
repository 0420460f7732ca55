"""Refuse a `load` or `boot` that cannot work, and list the commands that restore the cluster."""

import argparse
import os
from collections.abc import Sequence

from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite._options.targets import split_password
from pyrqlite._runtime.shell import shell_quote
from pyrqlite.admin._backup import backup_and_load, raft_log
from pyrqlite.connection import Connection
from pyrqlite.errors import OperationalError, ProgrammingError
from pyrqlite.node import Node

# Stands for the leader's host and port if they are unknown.
_LEADER = "LEADER_HOST:PORT"


def refuse_large_file(
    connection: Connection, options: argparse.Namespace, name: str, size: int, is_database: bool
) -> None:
    """Raise ProgrammingError if the file is too large for `load`. `size` is in bytes."""
    if options.is_boot or options.force or connection.options.is_embedded:
        return
    problem = raft_log.size_problem(name, size)
    if problem is None:
        return

    lines = [f"{problem} To send it anyway, add --force."]
    if not is_database:
        lines.append("If the script adds to existing data, split it into smaller scripts.")

    try:
        nodes = connection._run(raft_log.members(connection._session))
    except OperationalError as error:
        nodes = []
        lines.append(f"The nodes cannot be listed: {error}")

    lines += _procedure(connection, options, nodes, is_database=is_database)
    raise ProgrammingError("\n".join(lines))


def require_single_node(connection: Connection, options: argparse.Namespace) -> None:
    """Raise ProgrammingError unless the cluster and the URL have only one node."""
    if connection.options.is_embedded:
        return
    is_one_address = len(connection._session.options.nodes()) == 1

    try:
        nodes = connection._run(raft_log.members(connection._session))
    except OperationalError as error:
        if options.dry_run and is_one_address:
            error.add_note("A dry run must list the nodes, to check that there is only one.")
            raise
        nodes = []  # the node itself refuses to boot if it is not alone

    if len(nodes) > 1:
        problem = (
            f"only a single node can be booted, and this cluster has {len(nodes)}. Nothing was "
            "sent."
        )
        procedure = _procedure(connection, options, nodes, is_database=True)
        raise ProgrammingError("\n".join([problem, *procedure]))
    if not is_one_address:
        raise ProgrammingError(
            "only a single node can be booted: specify one node in the URL. See "
            f"{raft_log.RESTORE_GUIDE}"
        )

    if options.dry_run:
        connection._run(backup_and_load.check_boot(connection._session))


def _procedure(
    connection: Connection,
    options: argparse.Namespace,
    nodes: Sequence[NodeInfo],
    *,
    is_database: bool,
) -> list[str]:
    """Return the lines that explain how to restore the cluster. `nodes` is empty if unknown."""
    steps = []
    file = options.file
    if file == "-" or not os.path.isfile(file):
        file = "restore.db" if is_database else "restore.sql"
        steps.append(f"# The input cannot be read again. Save it as {file}.")
    elif file.startswith("-"):
        file = os.path.join(os.curdir, file)

    if not is_database:
        script = file
        file = f"{script}.db"
        steps.append(f"gzip -dcf {shell_quote(script)} | sqlite3 -bail {shell_quote(file)}")

    leader = next((node for node in nodes if node.leader), None)
    address = _address_of(connection, leader)
    if address is None:
        leader_hosts = _LEADER
        which = "the leader" if leader is None else f"the leader, node {leader.id}"
        steps.append(f"# Replace {_LEADER} with the HTTP address of {which}.")
    else:
        leader_hosts = address.netloc

    # `verify` waits only for the nodes in its URL to join again.
    addresses = [address, *connection._session.options.nodes()]
    for node in nodes:
        if node.reachable and node is not leader:
            addresses.append(_address_of(connection, node))
    all_hosts = dict.fromkeys(node.netloc for node in addresses if node is not None)

    leader_url = _url_with_hosts(options.url, leader_hosts)
    cluster_url = _url_with_hosts(options.url, ",".join(all_hosts))

    flags = ""
    if options.no_check:
        flags += " --no-check"
    if options.allow_missing:
        flags += " --allow-missing"

    # The file has not been checked yet, and `boot` would refuse it only after the nodes are removed.
    check = f"pyrqlite load {leader_url} {shell_quote(file)} --dry-run --force{flags}"
    boot = f"pyrqlite boot {leader_url} {shell_quote(file)} --yes{flags}"

    if leader is None:
        steps += [
            check,
            "# Repeat this for every node except the leader, starting with any that are down.",
            f"pyrqlite remove {leader_url} NODE_ID --yes",
            boot,
            *_rejoin("each removed node", "the leader's Raft address", cluster_url),
        ]
    elif len(nodes) == 1:
        steps.append(boot)
    else:
        steps.append(check)

        # Remove nodes that are down first, or the remaining nodes could lose their quorum.
        others = [node for node in nodes if node is not leader]
        others.sort(key=lambda node: node.reachable)
        for node in others:
            steps.append(f"pyrqlite remove {leader_url} {shell_quote(node.id)} --yes")
        steps.append(boot)
        steps += _rejoin(", ".join(node.id for node in others), leader.address, cluster_url)

    lines = [
        "To replace the whole database, stop your application, back up the current data, and run "
        "these one at a time:"
    ]
    lines += [f"  {step}" for step in steps]
    if len(nodes) != 1:
        lines.append("There is only one copy of the data until the other nodes have joined again.")
    if connection._session.options.user is not None:
        lines.append("The commands ask for the password, or read it from RQLITE_PASSWORD.")
    lines.append(f"See {raft_log.RESTORE_GUIDE}.")
    return lines


def _rejoin(removed: str, raft_address: str, url: str) -> list[str]:
    return [
        f"# Restart rqlited on: {removed}. Its -join option must include {raft_address}.",
        f"# Wait until this lists every node: pyrqlite nodes {url}",
        f"pyrqlite verify {url} --wait 3600",
    ]


def _address_of(connection: Connection, member: NodeInfo | None) -> Node | None:
    """Return the address at which this client reaches `member`, or None if there is none."""
    if member is None:
        return None
    try:
        return connection._run(raft_log.find_address(connection._session, member))
    except OperationalError:
        return None


def _url_with_hosts(url: str, hosts: str) -> str:
    """Return `url` with other hosts and without its password, quoted for the shell."""
    url, _ = split_password(url)
    start, question_mark, query = url.partition("?")
    scheme, _, location = start.partition("://")
    user, at_sign, _ = location.rpartition("@")

    new_url = f"{scheme}://{user}{at_sign}{hosts}{question_mark}{query}"
    return shell_quote(new_url)
