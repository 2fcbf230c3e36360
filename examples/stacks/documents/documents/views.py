"""The page that lists the documents and takes new ones."""

from django.forms import modelform_factory
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import path

from documents import VERSION
from documents.models import Document
from documents.worker import count_words

UploadForm = modelform_factory(Document, fields=["file"])


def index(request: HttpRequest) -> HttpResponse:
    form = UploadForm(request.POST or None, request.FILES or None)
    if form.is_valid():
        count_words.delay(form.save().id)
        return redirect("/")
    documents = Document.objects.order_by("-id")[:100]
    return render(request, "index.html", {"form": form, "documents": documents, "version": VERSION, "request": request})


urlpatterns = [path("", index)]
