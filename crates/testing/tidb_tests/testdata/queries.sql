-- One statement on each line. ADMIN, ALTER and ANALYZE run only on the stored tables.
set sql_mode = ''
create table c (s varchar(60), ci varchar(60) collate utf8mb4_general_ci, id int, n int, d decimal(12, 3), s2 char(60), primary key (s, ci, id) clustered, key kn (n, s2), unique ku (d, id))
insert into c select s, ci, id, n, d, s2 from t where s is not null and ci is not null
create table x (id int, n int, ai varchar(60) collate utf8mb4_0900_ai_ci, ts timestamp(3) null, tm time, e enum('b', 'A', '3', ''), f float, unique ku (id), key ka (ai, n), key kt (ts, tm, e, f), key kp (ai(1)))
insert into x select id, n, ai, ts, tm, e, f from t
create table p (id int, n int, s varchar(60), unique ku (id) global, key ks (s)) partition by hash (n) partitions 3
insert into p select id, n, s from t
alter table x add unique index added (n, id)
set tidb_enable_fast_table_check = off
admin check table c
admin check table x
admin check table p
admin checksum table c

select * from t
select id, s from t where n > 1 and r order by id desc
select id from t where sn and j and tm and d and e
select id, j->'$.a' from t where id in (2, 3, 8) or id > 300
select id from t order by id limit 35
select id from t where dn = 20201231235959 and microsecond(date_add(dn + 0.008e0, interval 1 second)) = 7813
select id from t where dn = 20201231235959 and microsecond(date_add(dn + 0.0000019, interval 1 second)) = 1
select id from t where id < 60 and concat(space(n), if(n > 0, '', '1'))
select id from t where cast(f as char) = '7443.9062'
select id from t where cast(cast(concat('2024-05-00 01:02:03.', id) as datetime(3)) as signed) = 20240500010204
select id from t where id < 20 and date_add(tm, interval id + 4000000000 microsecond) is null
select /*+ limit_to_cop() */ id from t order by binary space(id < 10), id limit 3
select /*+ agg_to_cop() */ min(id), count(*) from t group by binary s
select /*+ agg_to_cop() */ min(id), sum(cast(d as float)) from t group by id + 1
select * from c
select n, s2, s, ci, id from c use index (kn) where n > 1
select d, id, s, ci from c use index (ku) order by d desc, id desc
select * from c use index (kn) where n in (1, 2)
select * from x use index (ku) where id < 50
select ai, n from x use index (ka)
select ts, tm, e, f from x use index (kt)
select * from x use index (kp) where ai like 'a%'
select * from p use index (ku) where id > 100
select s from p use index (ks) where s > 'a'
select id, ci, d2 from t order by ci desc, d2, id limit 20
select id from t order by e, r desc, u, id limit 150
select id from t order by j, d6 desc, t4, id limit 60
select /*+ agg_to_cop() */ n, count(*), count(r), sum(i), sum(d2), avg(d), avg(u), min(s), max(dt), min(e), max(u), min(j), bit_and(i), bit_or(n2), bit_xor(u) from t group by n
select /*+ agg_to_cop() */ sum(f), avg(f), sum(bt) /* inexact */ from t
select /*+ agg_to_cop() */ count(*), min(id) from t group by uc, d
select /*+ agg_to_cop() */ count(*), min(id) from t group by gk, r
select /*+ agg_to_cop() */ count(*), n2, bt, e from t group by id + 1
select /*+ agg_to_cop() */ count(*), sum(d) from t where id < 0
select /*+ agg_to_cop() stream_agg() */ n, count(*), max(s2) from c use index (kn) group by n
set tidb_opt_derive_topn = on
select count(*) from (select row_number() over (partition by s order by id) as place from c) ranked where place <= 2
set tidb_enable_chunk_rpc = off
select * from t where id < 60
set tidb_enable_chunk_rpc = on

analyze table x all columns
set tidb_analyze_version = 1
analyze table c
set sql_mode = default
