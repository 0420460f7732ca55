"""The admin site."""

from django.contrib import admin
from django.urls import path

from benchmarks.operations.shop.models import Author, Book


class BookInline(admin.TabularInline):
    model = Book
    fields = ("title", "n")
    extra = 0


admin.site.register(Author, inlines=[BookInline])
admin.site.register(
    Book,
    list_display=["title", "author", "at"],
    date_hierarchy="at",
    search_fields=["title"],
    list_filter=["n"],
)
urlpatterns = [path("admin/", admin.site.urls)]
