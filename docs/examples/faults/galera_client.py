"""A set in MariaDB Galera, for the workload g-set."""

import pymysql


class Client:
    def __init__(self, host, port):
        self.db = pymysql.connect(host=host, port=port, user="root", autocommit=True)
        self.sql = self.db.cursor()
        self.sql.execute("set wsrep_sync_wait = 1")  # a read waits for all earlier writes

    def setup(self):
        self.sql.execute("create database if not exists desk")
        self.sql.execute("create table if not exists desk.items (item bigint primary key)")

    def add(self, element):
        self.sql.execute("insert into desk.items values (%s)", (element,))

    def read(self):
        self.sql.execute("select item from desk.items")
        return [item for (item,) in self.sql]

    def close(self):
        self.db.close()
