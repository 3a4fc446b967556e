"""The workload of docs/how-to/own-workload.md: a queue must neither lose nor repeat an item."""


def requests(client):
    yield {"type": "enqueue", "item": client.unique()}


def final(client):  # runs after the last fault
    while (yield {"type": "dequeue"}).value is not None:
        pass


def judge(operations):
    dequeues = [op for op in operations if op.type == "dequeue"]
    taken = {}
    for op in dequeues:
        if op.value is not None and taken.setdefault(op.value, op) is not op:
            yield f"duplicate: {op.value} came out twice", op, taken[op.value]
    acknowledged = [op for op in operations if op.type == "enqueue" and op.ok]
    missing = [op for op in acknowledged if op.request["item"] not in taken]
    if len(missing) > sum(op.status == "unknown" for op in dequeues):  # each may have taken one
        for op in missing:
            yield f"lost: {op.request['item']} never came out", op
