"""`make` creates tickets and sets Trac 1.2's schema version; `show` updates and lists tickets."""

import sys

from trac.env import Environment
from trac.ticket.model import Ticket
from trac.ticket.query import Query

project = Environment("project")
if sys.argv[1] == "make":
    for number in range(5):
        ticket = Ticket(project)
        ticket.populate({"summary": f"Café {number}", "milestone": "milestone1", "reporter": "ann"})
        ticket["status"] = "new"
        ticket.insert()
    project.db_transaction("UPDATE system SET value = '41' WHERE name = 'database_version'")
else:
    ticket = Ticket(project, 2)
    ticket["status"] = "closed"
    ticket.save_changes("bob", "It is done.")
    for row in Query.from_string(project, "status!=closed&col=milestone&col=summary").execute():
        print(row["id"], row["summary"], row["milestone"])
    print([change[1:] for change in ticket.get_changelog() if change[1] == "bob"])
