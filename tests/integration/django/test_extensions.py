"""The backend detects and uses the functions of an extension loaded into a real rqlited."""

from collections.abc import Iterator
from hashlib import md5
from pathlib import Path
from typing import Any

import pytest
from django.db import NotSupportedError, transaction
from django.db.models import Value
from django.db.models.functions import MD5, Log, Sign, Sin, Sqrt

from tests.support.django_project.databases import make_tables, use
from tests.support.django_project.shop.models import Customer
from tests.support.extensions import build_extension
from tests.support.rqlited import NodeOptions, running_node

pytestmark = pytest.mark.rqlited

SOURCE = r"""
#include <math.h>
#include <regex.h>
#include <string.h>
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

static void regexp(sqlite3_context *context, int count, sqlite3_value **values) {
    const char *pattern = (const char *)sqlite3_value_text(values[0]);
    const char *text = (const char *)sqlite3_value_text(values[1]);
    int flags = REG_EXTENDED | REG_NOSUB;
    regex_t compiled;
    if (!pattern || !text) return;
    if (!strncmp(pattern, "(?i)", 4)) { pattern += 4; flags |= REG_ICASE; }
    if (regcomp(&compiled, pattern, flags)) {
        sqlite3_result_error(context, "bad regular expression", -1);
        return;
    }
    sqlite3_result_int(context, !regexec(&compiled, text, 0, 0, 0));
    regfree(&compiled);
}

static void sine(sqlite3_context *context, int count, sqlite3_value **values) {
    sqlite3_result_double(context, sin(sqlite3_value_double(values[0])));
}

/* As in SpatiaLite, integers lose their upper half, and the base comes last. */
static void root(sqlite3_context *context, int count, sqlite3_value **values) {
    sqlite3_result_double(context, sqrt(sqlite3_value_int(values[0])));
}

static void sign(sqlite3_context *context, int count, sqlite3_value **values) {
    int whole = sqlite3_value_type(values[0]) == SQLITE_INTEGER;
    double value = whole ? sqlite3_value_int(values[0]) : sqlite3_value_double(values[0]);
    sqlite3_result_double(context, (value > 0) - (value < 0));
}

static void logarithm(sqlite3_context *context, int count, sqlite3_value **values) {
    double value = sqlite3_value_double(values[0]), base = sqlite3_value_double(values[1]);
    sqlite3_result_double(context, log(value) / log(base));
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC;
    sqlite3_create_function(db, "regexp", 2, flags, 0, regexp, 0, 0);
    sqlite3_create_function(db, "sqrt", 1, flags, 0, root, 0, 0);
    sqlite3_create_function(db, "sign", 1, flags, 0, sign, 0, 0);
    sqlite3_create_function(db, "log", 2, flags, 0, logarithm, 0, 0);
    sqlite3_create_function(db, "atan2", 1, flags, 0, sine, 0, 0);
    return sqlite3_create_function(db, "sin", 1, flags, 0, sine, 0, 0);
}
"""


@pytest.fixture(scope="module")
def extensions(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with an extension that has regexp(), sin() and some incompatible functions."""
    folder = tmp_path_factory.mktemp("extensions")
    return build_extension(SOURCE, folder)


@pytest.fixture
def shop_with_extension(rqlited_binary: Path, extensions: Path, tmp_path: Path) -> Iterator[Any]:
    """The `shop` tables on a node that has loaded the extension."""
    options = NodeOptions(foreign_keys=True, extra=("-extensions-path", str(extensions)))
    with running_node(rqlited_binary, tmp_path, options) as node:
        connection = use("default", node.url)
        make_tables(connection)
        yield connection
        use("default", ":memory:")


@pytest.mark.usefixtures("shop_with_extension")
def test_functions_of_an_extension() -> None:
    for name in ("ann", "Bob", "cyd"):
        Customer.objects.create(name=name)
    assert Customer.objects.get(name__regex="^a.n$").name == "ann"
    assert Customer.objects.get(name__iregex="^b").name == "Bob"
    assert Customer.objects.annotate(sine=Sin(Value(0.5))).first().sine == pytest.approx(0.4794255)
    with transaction.atomic():
        Customer.objects.create(name="anna")
        assert Customer.objects.filter(name__regex="^ann").update(balance=1) == 2
        assert Customer.objects.filter(name__regex="a$").delete()[0] == 1
    assert Customer.objects.filter(balance=1).get().name == "ann"
    assert Customer.objects.values_list(MD5("name")).first() == (md5(b"ann").hexdigest(),)


@pytest.mark.usefixtures("shop_with_extension")
def test_functions_with_another_meaning_are_not_used() -> None:
    Customer.objects.create(name="ann")
    found = Customer.objects.values_list(Sqrt(10**10), Sign(2**32), Sign(-0.5), Sign(0))
    assert found.get() == (10**5, 1, -1, 0)
    with pytest.raises(NotSupportedError, match="missing or incompatible"):
        Customer.objects.values_list(Log(2, 8)).get()


def test_raw_sql_keeps_a_function_with_another_meaning(shop_with_extension: Any) -> None:
    with shop_with_extension.cursor() as cursor:
        assert cursor.execute("SELECT log(8, 2)").fetchone() == (3,)
