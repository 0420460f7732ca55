"""A django-oscar shop with one product. To install it, run this module with the usernames."""

import os
import sys
from typing import Any

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.test import override_settings
from django.urls import include, path

from tests.conformance.load.sites.hanging import hang


def hanging_view(request: HttpRequest, label: str) -> HttpResponse:
    depot = apps.get_model("partner.Partner").objects.get()
    depot.name = label
    depot.save()  # takes the database lock, because of ATOMIC_REQUESTS
    hang()
    return HttpResponse()


os.environ["DJANGO_SETTINGS_MODULE"] = "tests.conformance.load.sites.shop_settings"
application = get_wsgi_application()
urlpatterns = [
    path("hang/<label>", hanging_view),
    path("i18n/", include("django.conf.urls.i18n")),
    path("", include(apps.get_app_config("oscar").urls[0])),
]


def create(model: str, **fields: object) -> Any:
    return apps.get_model(model).objects.create(**fields)


def install(usernames: list[str]) -> None:
    # Creating the tables from the models is much faster than running Oscar's migrations.
    with override_settings(MIGRATION_MODULES={app.label: None for app in apps.get_app_configs()}):
        call_command("migrate", run_syncdb=True)
    create("address.Country", iso_3166_1_a2="GB", printable_name="UK", is_shipping_country=True)
    books = create("catalogue.ProductClass", name="Books")
    book = create("catalogue.Product", id=1, title="Book", product_class=books)
    depot = create("partner.Partner", name="Depot")
    create("partner.StockRecord", product=book, partner=depot, price=10, num_in_stock=1_000_000)
    for name in usernames:
        get_user_model().objects.create_user(name, f"{name}@example.org", "secret")


if __name__ == "__main__":
    install(sys.argv[1:])
