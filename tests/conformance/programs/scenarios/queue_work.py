"""Enqueue jobs with persist-queue and process them in four threads."""

from concurrent.futures import ThreadPoolExecutor

from persistqueue import PDict, SQLiteAckQueue, UniqueQ

jobs = SQLiteAckQueue(".", multithreading=True)
results = PDict(".", "results", multithreading=True)
for number in range(60):
    jobs.put({"number": number})
print("filled", flush=True)


def work(_):
    job = jobs.get(timeout=60)
    results[str(job["number"])] = job["number"] ** 2
    (jobs.ack if job["number"] % 10 else jobs.ack_failed)(job)


with ThreadPoolExecutor(4) as threads:
    list(threads.map(work, range(50)))
jobs.nack(jobs.get())
print(jobs.acked_count(), jobs.ack_failed_count(), jobs.ready_count(), jobs.size)
jobs.clear_acked_data(keep_latest=5)
jobs.shrink_disk_usage()
print([(job["id"], job["data"], job["status"]) for job in jobs.queue()])
unique = UniqueQ(".", name="unique")
print([unique.put(word) for word in "abab"], unique.get(), unique.size)
print(sum(results[str(number)] for number in range(50)))
