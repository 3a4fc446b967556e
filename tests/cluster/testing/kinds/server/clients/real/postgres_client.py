"""A bank and advisory locks in PostgreSQL, through psycopg. A transfer reads the balances, and writes the new ones."""

import psycopg


class Client:
    definite_errors = (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected)

    def __init__(self, host, port, isolation="serializable"):
        self.db = psycopg.connect(host=host, port=port, user="postgres", autocommit=True)
        self.db.isolation_level = psycopg.IsolationLevel[isolation.upper()]

    def setup(self):
        self.db.execute(
            "create table if not exists bank as select generate_series(0, 4) id, 100 balance"
        )

    def acquire(self, name, owner, seconds):
        query = "select pg_try_advisory_lock(hashtext(%s))"
        return self.db.execute(query, (name,)).fetchone()[0] and "session"

    def release(self, name, owner):
        return self.db.execute("select pg_advisory_unlock(hashtext(%s))", (name,)).fetchone()[0]

    def transfer(self, source, target, amount):
        with self.db.transaction():
            old = self.read()
            if old[source] < amount:
                return False
            for account, by in sorted({source: -amount, target: amount}.items()):
                new = old[account] + by
                self.db.execute("update bank set balance = %s where id = %s", (new, account))
            return True

    def read(self):
        return [balance for (balance,) in self.db.execute("select balance from bank order by id")]

    def close(self):
        self.db.close()
