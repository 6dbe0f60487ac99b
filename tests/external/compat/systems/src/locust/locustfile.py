"""A user who fetches the site's index five times a second."""

from locust import HttpUser, constant, task


class Reader(HttpUser):
    wait_time = constant(0.2)

    @task
    def index(self):
        self.client.get("/", timeout=30)
