"""Run agent conversations or print their history. Arguments: the session class and the step."""

import asyncio
import json
import sys

from agents import Agent, Runner, SQLiteSession, function_tool, set_tracing_disabled
from agents.extensions import memory
from agents.testing import ScriptedModel, assistant_message, function_call

KIND, STEP = sys.argv[1:]


def open_session(name):
    if KIND == "SQLAlchemySession":
        url = "sqlite+aiosqlite:///talks.db"
        return memory.SQLAlchemySession.from_url(name, url=url, create_tables=True)
    if KIND == "AdvancedSQLiteSession":
        return memory.AdvancedSQLiteSession(session_id=name, db_path="talks.db", create_tables=True)
    return (SQLiteSession if KIND == "SQLiteSession" else memory.AsyncSQLiteSession)(
        name, "talks.db"
    )


@function_tool
def weather(city: str) -> str:
    """Return the weather."""
    return f"rain in {city}"


async def talk(session, turns):
    for turn in turns:
        call = function_call("weather", {"city": f"Zürich {turn}"}, call_id=f"call-{turn}")
        model = ScriptedModel([[call], [assistant_message(f"answer {turn}")]])
        agent = Agent(name="guide", model=model, tools=[weather])
        result = await Runner.run(agent, f"question {turn}", session=session)
        if KIND == "AdvancedSQLiteSession":
            await session.store_run_usage(result)
        print("turn", flush=True)


def show(value):
    def without_times(found):
        return {
            key: content for key, content in found.items() if key not in ("timestamp", "created_at")
        }

    print(json.loads(json.dumps(value), object_hook=without_times))


async def branch(session):
    await session.create_branch_from_turn(3, "other")
    await talk(session, [99])
    show(await session.get_items())
    show(await session.list_branches())
    await session.switch_to_branch("main")
    await session.delete_branch("other")
    show(await session.find_turns_by_content("question 1"))
    show(await session.get_tool_usage())
    show(await session.get_session_usage())
    show(await session.get_conversation_by_turns())


async def main():
    set_tracing_disabled(True)
    sessions = ann, bob = open_session("ann"), open_session("bob")
    if STEP == "talk":
        await ann.get_items()  # creates the tables
        await asyncio.gather(talk(ann, range(6)), talk(bob, range(6)))
    else:
        show(await ann.get_items())
        if KIND == "AdvancedSQLiteSession":
            await branch(ann)
        show(await ann.pop_item())
        await ann.clear_session()
        show([await ann.get_items(), await bob.get_items(limit=3), len(await bob.get_items())])
    for session in sessions:
        closed = session.engine.dispose() if KIND == "SQLAlchemySession" else session.close()
        if closed is not None:
            await closed


asyncio.run(main())
