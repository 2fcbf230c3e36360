"""The background job."""

from celery import Celery
from django.apps import apps

app = Celery("documents", broker="redis://queue")


@app.task(acks_late=True)
def count_words(document_id: int) -> None:
    document = apps.get_model("documents", "Document").objects.get(id=document_id)
    with document.file.open() as file:
        document.words = len(file.read().split())
    document.save(update_fields=["words"])
