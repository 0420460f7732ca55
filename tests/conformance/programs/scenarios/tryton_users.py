"""Four users create, rename and search parties over Tryton's JSON-RPC. The argument is its port.

The script prints "halfway" during the work, and lists the parties at the end. It repeats no call.
"""

import base64
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.request import Request, urlopen

PASSWORD = "correct horse battery"
LOGINS = ["ann", "bob", "cem", "dan"]


def post(method, parameters, headers):
    body = json.dumps({"id": 1, "method": method, "params": parameters}).encode()
    headers = {"Content-Type": "application/json", **headers}
    with urlopen(Request(f"http://127.0.0.1:{sys.argv[1]}/shop/rpc/", body, headers)) as response:
        answer = json.load(response)
    assert "error" not in answer, answer
    return answer["result"]


def log_in(login):
    user, session, *_ = post("common.db.login", [login, {"password": PASSWORD}], {})
    token = base64.b64encode(f"{login}:{user}:{session}".encode()).decode()
    headers = {"Authorization": f"Session {token}"}
    return lambda method, *parameters: post(f"model.{method}", [*parameters, {}], headers)


def work(login):
    call = log_in(login)
    for number in range(8):
        # Concurrent users can draw the same number from Tryton's sequence, even on a SQLite file.
        addresses = [["create", [{"city": f"{login} town"}]]]
        values = {"name": "new", "code": f"{login}{number}", "addresses": addresses}
        party = call("party.party.create", [values])
        call("party.party.write", party, {"name": f"{login} {number}"})
        assert (
            call("party.party.search_count", [["name", "like", f"{login} %"]], 0, None)
            == number + 1
        )
        if (login, number) == ("ann", 2):
            print("halfway", flush=True)


admin = log_in("admin")
groups = admin("res.group.search", [], 0, None, None)
for login in LOGINS:
    user = {"name": login, "login": login, "password": PASSWORD, "groups": [["add", groups]]}
    admin("res.user.create", [user])

with ThreadPoolExecutor(len(LOGINS)) as pool:
    list(pool.map(work, LOGINS))

parties = admin(
    "party.party.search_read", [], 0, None, [["name", "ASC"]], ["name", "addresses.city"]
)
for party in parties:
    print(party["name"], [address["city"] for address in party["addresses."]])
