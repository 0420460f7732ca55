# Run one of SQLite's test files in a safe interpreter, which cannot open files or start processes.
# The procedures below stand in for SQLite's test harness. They pass all SQL to record.py, which runs it.
proc hex {text} {binary encode hex [encoding convertto utf-8 $text]}
proc ask {args} {
  puts [join [lmap word $args {hex $word}] ,]; flush stdout
  lassign [split [gets stdin] ,] failed response
  return -code $failed [encoding convertfrom utf-8 [binary decode hex $response]]
}
interp create -safe t
interp alias t ask {} ask
t eval {
  set testdir .; set argv0 x; set testprefix ""; set MEMDEBUG 0; set AUTOVACUUM 0; set TEMP_STORE 1; set bitmask_size 64
  foreach {name value} {COLUMN 2000 COMPOUND_SELECT 500 EXPR_DEPTH 1000 VARIABLE_NUMBER 32766 ATTACHED 10 TRIGGER_DEPTH 1000
                        FUNCTION_ARG 127 LENGTH 100000} {set SQLITE_MAX_$name $value}
  foreach name {sqlite_search_count sqlite_sort_count sqlite_like_count sqlite_found_count} {set $name 0}
  expr {srand(1)}
  proc unknown {args} {return 0}
  foreach name {permutation presql file source} {proc $name {args} {}}
  proc working_64bit_int {} {return 1}
  proc capable {wanted} {
    regsub -all {\m(icu\w*|debug|stat4|update_delete_limit|allow_rowid_in_view|hiddencolumns|rowid32|ordered_set\w*)\M} $wanted 0 wanted
    expr [regsub -all {[a-z_]\w*} $wanted 1]
  }
  proc ifcapable {wanted yes {else ""} {no ""}} {
    return -code [catch {uplevel 1 [expr {[capable $wanted] ? $yes : $no}]} result] $result
  }
  proc db {verb args} {
    if {$verb eq "transaction"} {ask sql BEGIN; catch {uplevel 1 [lindex $args end]}; return [ask sql COMMIT]}
    if {$verb ni {eval one onecolumn exists}} {return 0}
    set sql [lindex $args 0]; set values {}
    foreach {- name} [regexp -all -inline {[$:@]((?:::)?[A-Za-z_]\w*(?:\(\w+\))?)} $sql] {
      if {![catch {uplevel 1 [list set $name]} value]} {lappend values $name $value}
    }
    lassign [ask sql $sql {*}$values] names cells
    if {$verb eq "exists"} {return [expr {[llength $cells] > 0}]}
    if {$verb ne "eval"} {return [lindex $cells 0]}
    if {[llength $args] == 1 || ![llength $names]} {return $cells}
    if {[llength $args] == 3} {
      uplevel 1 [list set [lindex $args 1](*) $names]
      set names [lmap name $names {string cat [lindex $args 1] ( $name )}]
    }
    uplevel 1 [list foreach $names $cells [lindex $args end]]
  }
  proc sqlite3 {name args} {if {$name eq "db"} {ask [expr {[lindex $args 0] eq "test.db" ? "reopen" : "reset"}]}; return 0}
  proc forcedelete {args} {if {"test.db" in $args} {ask reset}}
  foreach name {reset_db db_delete_and_reopen faultsim_delete_and_reopen} {proc $name {args} {ask reset}}
  foreach {name kind} {drop_all_tables table drop_all_indexes index} {proc $name {args} [list ask drop $kind]}
  foreach name {execsql execsql2} {proc $name {sql {db db}} {uplevel 1 [list $db eval $sql]}}
  proc catchsql {sql {db db}} {list [catch {uplevel 1 [list $db eval $sql]} result] $result}
  proc do_test {name script args} {ask name $name; catch {uplevel #0 $script}}
  foreach name {do_execsql_test do_catchsql_test do_timed_execsql_test do_eqp_test do_eqp_execsql_test} {
    proc $name {name sql args} {if {$name ne "-db"} {do_test $name [list db eval $sql]}}
  }
  proc do_realnum_test {args} {do_test {*}$args}
  proc do_select_tests {prefix args} {
    array set option {-repair "" -query ""}; array set option [lrange $args 0 end-1]
    foreach {name sql -} [lindex $args end] {
      catch {uplevel #0 $option(-repair)}
      do_execsql_test $prefix.$name $sql
      if {$option(-query) ne ""} {do_execsql_test $prefix.$name $option(-query)}
    }
    catch {uplevel #0 $option(-repair)}
  }
  proc foreach_detail_mode {prefix script} {reset_db; uplevel 1 [string map {%DETAIL% full} $script]}
}
set file [open [lindex $argv 0]]; fconfigure $file -encoding utf-8
set command ""
foreach line [split [read $file] \n] {
  append command $line \n
  if {[string match "  *" $line] && [string length $command] > 2000 || ![info complete $command]} continue
  interp limit t command -value [expr {[t eval {info cmdcount}] + 300000}]
  catch {t eval $command}
  interp limit t command -value {}
  set command ""
}
