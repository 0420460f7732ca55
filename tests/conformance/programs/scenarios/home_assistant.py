"""Record Home Assistant history over 40 simulated days, in two runs, and print it.

argv[1] is "first" or "second". argv[2] is the Unix time at which the simulated period ends, and
must be close to the current time.
"""

import asyncio
import logging
import os
import sys
from datetime import UTC, datetime, timedelta

from homeassistant import bootstrap, config_entries, core, loader
from homeassistant.components.recorder import get_instance, history, statistics
from homeassistant.components.recorder.database_usage import get_database_usage
from homeassistant.components.recorder.models import StatisticMeanType
from homeassistant.helpers.recorder import async_initialize_recorder
from homeassistant.setup import async_setup_component

PART = sys.argv[1]
START = datetime.fromtimestamp(int(sys.argv[2]), UTC) - timedelta(days=40)
SENSORS = [f"sensor.room_{number}" for number in range(5)]
METER = {
    "source": "grid",
    "statistic_id": "grid:energy",
    "name": None,
    "has_sum": True,
    "mean_type": StatisticMeanType.NONE,
    "unit_class": "energy",
    "unit_of_measurement": "kWh",
}


async def start():
    hass = core.HomeAssistant(os.getcwd())
    hass.config.skip_pip = True
    loader.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    assert await bootstrap.async_load_base_functionality(hass)
    async_initialize_recorder(hass)
    options = {"commit_interval": 1, "auto_purge": False}
    assert await async_setup_component(hass, "recorder", {"recorder": options})
    await hass.async_start()
    await get_instance(hass).async_recorder_ready.wait()
    return hass


async def drain_recorder(hass):
    """Wait for the recorder's queue to drain, repeatedly because a purge requeues itself."""
    recorder = get_instance(hass)
    await hass.async_block_till_done()
    for _ in range(5):
        await hass.async_add_executor_job(recorder.block_till_done)
        await recorder.async_block_till_done()


async def record(hass, days):
    for day in days:
        for hour in range(0, 24, 3):
            time = (START + timedelta(days=day, hours=hour)).timestamp()
            for number, sensor in enumerate(SENSORS):
                attributes = {"friendly_name": f"Küche {number} 🌡", "week": day // 7}
                hass.states.async_set(sensor, day + hour / 100, attributes, timestamp=time)
            hass.bus.async_fire("doorbell", {"day": day}, time_fired=time)
        await drain_recorder(hass)
        print("recorded day", day, flush=True)


async def show(hass):
    run = get_instance(hass).async_add_executor_job
    found = await run(history.get_significant_states, hass, START + timedelta(3), None, SENSORS)
    for sensor, states in found.items():
        print(sensor, "has", len(states), "states:", *states)
    print(await run(history.get_last_state_changes, hass, 1, SENSORS[0]))
    query = START, None, {"grid:energy"}, "day", None, {"sum", "change"}
    print(await run(statistics.statistics_during_period, hass, *query))
    usage = await run(get_database_usage, get_instance(hass))
    print([(entity["entity_id"], entity["states"]) for entity in usage["entities"]])


async def main():
    hass = await start()
    if PART == "first":
        await record(hass, range(15))
        hours = [{"start": START + timedelta(hours=hour), "sum": hour / 3} for hour in range(48)]
        statistics.async_add_external_statistics(hass, METER, hours)
    else:
        await record(hass, range(30, 40))
        purge = {"keep_days": 20, "repack": True}  # no state is near that limit
        await hass.services.async_call("recorder", "purge", purge, blocking=True)
    await drain_recorder(hass)
    await show(hass)
    await hass.async_stop()


logging.basicConfig(level=logging.WARNING)  # The recorder logs errors instead of raising them.
repack = logging.getLogger("homeassistant.components.recorder.repack")
repack.setLevel(logging.DEBUG)
asyncio.run(main())
