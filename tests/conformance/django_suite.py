"""Run Django's test suite on this backend: python -m tests.conformance.django_suite [options] [LABEL...]

The tests come from the source distribution of the installed Django version, which pip downloads
into .cache/ on first use. By default, only the labels that a database backend must pass are run.
`--quick` runs a subset in half the time, and `--slow` runs the remaining default labels.
`--all` runs every label that uses a database.
"""

import argparse
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import PIPE, STDOUT

import django

from tests import ROOT
from tests.support.upstream_suites import unpacked_source

# The slowest labels come first, so that parallel processes finish at about the same time.
# With `--quick`, each line shares a process, because a small label takes longer to start than to run.
QUICK = """
schema
aggregation bulk_create composite_pk constraints
delete_regress expressions get_or_create indexes introspection
lookup select_for_update timezones transaction_hooks transactions
db_functions
model_fields
backends
"""
MINIMUM = f"""
migrations queries prefetch_related multiple_database fixtures annotations inspectdb basic {QUICK}"""
OTHERS = """
aggregation_regress async cache contenttypes_tests custom_columns custom_lookups custom_managers custom_methods
custom_migration_operations custom_pk datatypes dates datetimes db_typecasts db_utils defer defer_regress delete
distinct_on_fields empty empty_models expressions_case expressions_window extra_regress field_deconstruction
field_defaults field_subclassing filtered_relation fixtures_model_package fixtures_regress force_insert_update
foreign_object from_db_value generic_relations generic_relations_regress get_earliest_or_latest
get_object_or_404 invalid_models_tests known_related_objects m2m_and_m2o m2m_intermediary m2m_multiple
m2m_recursive m2m_regress m2m_signals m2m_through m2m_through_regress m2o_recursive managers_regress
many_to_many many_to_one many_to_one_null max_lengths migrate_signals migration_test_data_persistence
migrations2 model_forms model_formsets model_indexes model_inheritance model_inheritance_regress model_options
model_regress mutually_referential nested_foreign_keys null_fk null_fk_ordering null_queries one_to_one
or_lookups order_with_respect_to ordering properties proxy_model_inheritance proxy_models queryset_pickle
raw_query reserved_names reverse_lookup save_delete_hooks select_related select_related_onetoone
select_related_regress serializers sessions_tests string_lookup swappable_models test_runner unmanaged_models
update update_only_fields validation xor_lookups
"""
SLOW = [label for label in MINIMUM.split() if label not in QUICK.split()]
SELECTIONS = {
    "--quick": (QUICK.strip().splitlines(), "the labels of `make test-more`"),
    "--slow": (SLOW, "the labels of `make test-slow`"),
    "--all": ((MINIMUM + OTHERS).split(), "all labels that use a database"),
}


def run(labels: str, urls: list[str], tests: Path) -> bool:
    """Run space-separated labels in a new process, so that each flush empties only their tables.

    Print a summary line, after the full output if a test failed. Return whether all tests passed.
    """
    command = [sys.executable, "-W", "ignore", "runtests.py", "--noinput", "--parallel", "1"]
    command += ["--settings", "tests.conformance.django_settings", *labels.split()]
    path = os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")])
    names = " ".join(urls or [":memory:"] * 2)
    env = os.environ | {"PYTHONPATH": path, "SUITE_URLS": names}
    began = time.monotonic()
    done = subprocess.run(command, cwd=tests, env=env, text=True, stdout=PIPE, stderr=STDOUT)
    seconds = time.monotonic() - began

    ran = ", ".join(re.findall(r"^(?:Ran|OK|FAILED).*", done.stdout, re.MULTILINE))
    details = done.stdout if done.returncode else ""
    print(f"{details}{labels}: {ran} ({seconds:.1f} s in all)\n", end="", flush=True)
    return done.returncode == 0


def main() -> int:
    """Run the labels selected on the command line and return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m {__spec__.name}", description=__doc__)
    parser.add_argument("labels", nargs="*", metavar="LABEL")
    for option, (groups, text) in SELECTIONS.items():
        parser.add_argument(option, dest="groups", action="store_const", const=groups, help=text)
    parser.add_argument(
        "--url", action="append", default=[], help="an empty server to use; give two"
    )
    parser.add_argument("--parallel", type=int, default=1, help="processes (embedded server only)")
    parser.add_argument("--tests", type=Path, help="the tests/ of an unpacked Django")
    given = parser.parse_args()
    if len(given.url) not in (0, 2):
        parser.error("the suite needs two databases: give --url twice")

    groups = given.labels or given.groups or MINIMUM.split()
    tests = given.tests or unpacked_source("django", django.get_version()) / "tests"
    with ThreadPoolExecutor(1 if given.url else given.parallel) as pool:
        passed = pool.map(lambda labels: run(labels, given.url, tests), groups)
        failed = [labels for labels, is_ok in zip(groups, passed, strict=True) if not is_ok]

    count = sum(len(labels.split()) for labels in groups)
    print(f"failed: {' '.join(failed)}" if failed else f"all {count} labels passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
