create table orders (name text primary key, bytes integer);
