"""A Locust user that runs the workload once."""

import locust
import workload


class Signer(locust.User):
    @locust.task
    def run_workload(self):
        workload.run()
        self.stop()
