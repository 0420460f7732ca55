"""A FlaskBB site with one forum. To install it, run this module with the usernames."""

import os
import sys

from flaskbb import create_app
from flaskbb.extensions import db
from flaskbb.forum.models import Category
from flaskbb.utils import populate

from tests.conformance.load.sites.hanging import hang


class Config:
    SQLALCHEMY_DATABASE_URI = os.environ["DATABASE_URL"]
    ALLOWED_HOSTS = ("127.0.0.1",)
    RATELIMIT_ENABLED = False
    USE_DEFAULT_LOGGING = False
    WHOOSHEE_DIR = "search-index"


def hanging_view(label: str) -> str:
    category = db.session.get(Category, 1)
    category.description = label
    db.session.flush()  # takes the database lock
    hang()
    db.session.commit()
    return ""


application = create_app(Config, instance_path=os.getcwd())
application.add_url_rule("/hang/<label>", view_func=hanging_view)


def install(usernames: list[str]) -> None:
    populate.create_latest_db()
    populate.create_default_groups()
    populate.create_default_settings()
    for name in usernames:
        # FlaskBB 2.2.0 does not let ordinary members start a topic in an unlocked forum.
        populate.create_user(name, "secret", f"{name}@example.org", "admin")
    populate.create_welcome_forum()


if __name__ == "__main__":
    with application.app_context():
        install(sys.argv[1:])
