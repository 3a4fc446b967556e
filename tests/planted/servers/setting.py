"""A workload that overwrites one value, and reads it only at the end."""


def requests(client):
    yield {"type": "write", "key": 1, "value": client.unique()}


def final(client):
    yield {"type": "read", "key": 1}


class Model:
    def __init__(self):
        self.value = None

    def write(self, key, value):
        self.value = value

    def read(self, key):
        return self.value
