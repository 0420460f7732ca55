"""Admin configuration for accounts and transfers."""

from django.contrib import admin

from bank.models import Account, Transfer


@admin.register(Account)
class AccountAdmin(admin.ModelAdmin):
    list_display = ("owner", "balance")
    search_fields = ("owner",)


@admin.register(Transfer)
class TransferAdmin(admin.ModelAdmin):
    list_display = ("giver", "taker", "amount", "at")
    list_filter = ("giver",)
    date_hierarchy = "at"
