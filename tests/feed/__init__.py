"""The change log and the feed: does a consumer end with what the server has?"""
