create table notes (id serial primary key, body text not null, is_indexed boolean not null default false);
create table reports (created timestamptz not null default now(), notes integer not null);
