"""The application's only table."""

from django.db import models


class Document(models.Model):
    file = models.FileField()
    words = models.IntegerField(null=True)
