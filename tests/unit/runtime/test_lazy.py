from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

from ratchet.values.lazy import cached_property


def test_instances_compute_concurrently_and_once():
    both = Barrier(2, timeout=5)

    class Client:
        @cached_property
        def answer(self):
            return both.wait()

    clients = Client(), Client()
    with ThreadPoolExecutor(2) as pool:
        answers = list(pool.map(lambda client: client.answer, clients))
    assert sorted(answers) == [0, 1] and [client.answer for client in clients] == answers
