"""A LangGraph agent is killed during a run, and a new process resumes the run."""

import asyncio
from typing import Any

import pytest

from pyrqlite.sqlite3 import redirect
from tests.conformance.programs.running import Program

pytest.importorskip("langgraph.checkpoint.sqlite")
PROGRAM = "LangGraph"


@pytest.mark.slow
def test_agent(program: Program) -> None:
    first = program.start()
    first.wait_for("speaking")
    program.lose(first)
    second = program.start()
    assert "['a thought', 'a word']" in second.finish()
    assert "thinking" not in second.output


def test_asyncio(program: Program) -> None:
    """Checkpoints persist through a redirected file."""
    from langgraph.checkpoint.sqlite.aio import AsyncSqliteSaver
    from langgraph.graph import StateGraph

    file = str(program.site.folder / "agent.db")

    async def count() -> list[Any]:
        async with AsyncSqliteSaver.from_conn_string(file) as saver:
            builder = StateGraph(int)
            builder.add_node("add", lambda number: number + 1)
            builder.set_entry_point("add")
            counter = builder.compile(checkpointer=saver)
            thread: Any = {"configurable": {"thread_id": "1"}}
            await counter.ainvoke(1, thread)
            return [state.values async for state in counter.aget_state_history(thread)]

    with redirect(file, program.url):
        assert asyncio.run(count())[0] == 2
