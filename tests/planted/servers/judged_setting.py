"""Like setting.py, with a judge in place of the model."""


def requests(client):
    yield {"type": "write", "key": 1, "value": client.unique()}


def final(client):
    yield {"type": "read", "key": 1}


def judge(operations):
    written = {op.request["value"] for op in operations if op.type == "write"}
    for op in operations:
        if op.is_final and op.ok and op.value not in written:
            yield "lost: the setting has no written value", op
