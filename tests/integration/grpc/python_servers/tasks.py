"""A Celery application that sends the workload to its own worker."""

import workload
from celery import Celery, signals

app = Celery(broker="memory://")
task = app.task(workload.run)


@signals.worker_ready.connect
def send_task(**_):
    task.delay()
