from django.db import connection
from django.forms import modelform_factory
from django.http import HttpResponse, JsonResponse
from django.views.decorators.csrf import ensure_csrf_cookie

from notes.models import Note

NoteForm = modelform_factory(Note, fields=["text"])


def health(request):
    connection.ensure_connection()
    return HttpResponse("ok")


@ensure_csrf_cookie
def notes(request):
    if request.method == "POST":
        form = NoteForm(request.POST)
        if not form.is_valid():
            return JsonResponse({"errors": form.errors}, status=400)
        form.save()
    return JsonResponse({"notes": [note.text for note in Note.objects.order_by("id")]})
