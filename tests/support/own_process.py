"""A pytest plugin that runs each test marked `own_process` in a new process, with limits.

A trace function can raise where a signal handler cannot, which can leave locks held or context
variables set. A measurement of the whole heap includes whatever other tests have left behind.
"""

import os
import signal
import subprocess
import sys
from tempfile import TemporaryDirectory

import pytest

MAX_BYTES = 2_000_000_000
TIMEOUT = 300
SLOW_TIMEOUT = 1800
_IS_CHILD = "PYRQLITE_OWN_PROCESS"


def pytest_sessionstart() -> None:
    if sys.platform == "linux" and _IS_CHILD in os.environ:
        import resource

        # RLIMIT_AS would also count the address space that rqlited reserves but never uses.
        resource.setrlimit(resource.RLIMIT_DATA, (MAX_BYTES, MAX_BYTES))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a marked test in a child process. For other tests, return None so that pytest runs them."""
    if _IS_CHILD in os.environ or not pyfuncitem.get_closest_marker("own_process"):
        return None
    timeout = SLOW_TIMEOUT if pyfuncitem.get_closest_marker("slow") else TIMEOUT
    with TemporaryDirectory() as folder:
        options = ["-q", "-o", f"cache_dir={folder}", f"--basetemp={folder}"]
        with subprocess.Popen(
            [sys.executable, "-m", "pytest", *options, pyfuncitem.nodeid],
            cwd=pyfuncitem.config.rootpath,
            env={
                **os.environ,
                _IS_CHILD: "1",
                "PYTEST_ADDOPTS": "",
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            },
            start_new_session=True,
        ) as child:
            try:
                status = child.wait(timeout)
            except BaseException:
                if sys.platform == "win32":
                    child.kill()
                elif child.returncode is None:
                    os.killpg(child.pid, signal.SIGKILL)  # also stops the child's rqlited nodes
                raise
    if status != 0:
        pytest.fail(f"the test's process exited with status {status}", pytrace=False)
    return True
