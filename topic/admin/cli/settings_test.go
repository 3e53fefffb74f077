//go:build integration

package cli

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// A setting is a field of a configuration, with its flag and two values that are not its default.
// A program may change it from the first to the second, unless it is marked.
type setting struct {
	flag          string
	first, second any
	onlyOperator  bool
}

// leaves calls visit for each setting of a configuration.
func leaves(v reflect.Value, prefix string, visit func(name string, field reflect.Value)) {
	for _, f := range reflect.VisibleFields(v.Type()) {
		if field := v.FieldByIndex(f.Index); f.Type == reflect.TypeFor[stele.Retention]() {
			leaves(field, f.Name+".", visit)
		} else {
			visit(prefix+f.Name, field)
		}
	}
}

// settingsOf returns a configuration with the values that pick selects, and their flags. It fails if
// the table lacks a field.
func settingsOf[C any](t *testing.T, table map[string]setting, pick func(setting) any) (c C, flags map[string]string) {
	flags = map[string]string{}
	leaves(reflect.ValueOf(&c).Elem(), "", func(name string, field reflect.Value) {
		s, ok := table[name]
		require.True(t, ok, "%T.%s is new: give it a row here, a field in package declare, a parameter in the server's setting.go, and a field in the API's response", c, name)
		if s.first != nil {
			field.Set(reflect.ValueOf(pick(s)).Convert(field.Type()))
			flags[s.flag] = fmt.Sprint(pick(s))
		}
	})
	return c, flags
}

func first(s setting) any  { return s.first }
func second(s setting) any { return s.second }
func declared(s setting) any {
	if s.onlyOperator {
		return s.first
	}
	return s.second
}

// with runs a command with flags.
func (o operator) with(command string, flags map[string]string) {
	args := strings.Fields(command)
	for name, value := range flags {
		args = append(args, "-"+name+"="+value)
	}
	mustRun(o.T, "", append(args, "-http", o.url)...)
}

// shows checks that a command's JSON has the values of flags.
func (o operator) shows(command string, flags map[string]string) {
	decoder := json.NewDecoder(strings.NewReader(o.out(command + " -json")))
	decoder.UseNumber()
	var fields map[string]any
	require.NoError(o, decoder.Decode(&fields))
	for name, value := range flags {
		require.Equal(o, value, fmt.Sprint(fields[strings.ReplaceAll(name, "-", "_")]), "%s in %s", name, command)
	}
}

// The command calls the API, so these tests cover both.
func TestEverySettingOfATopicReachesEnsureAndTheCommand(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	table := map[string]setting{
		"Partitions":          {"partitions", 2, 2, true}, // resize changes these two
		"Replicas":            {"replicas", 1, 1, true},
		"MaxBatchBytes":       {"max-batch-bytes", 4096, 8192, false},
		"MaxRecordBytes":      {"max-record-bytes", 100, 200, false},
		"Retention.Age":       {"keep-age", time.Hour, 2 * time.Hour, false},
		"Retention.Bytes":     {"keep-bytes", 1000, 2000, false},
		"Compact":             {"compact", true, true, true},
		"TombstoneAge":        {"tombstone-age", 3 * time.Hour, 4 * time.Hour, false},
		"DeduplicationWindow": {"deduplication-window", 5 * time.Hour, 6 * time.Hour, false},
		"MinCompactionLag":    {"min-compaction-lag", time.Minute, 2 * time.Minute, false},
		"MaxCompactionLag":    {"max-compaction-lag", 3 * time.Minute, 4 * time.Minute, false},
		"Properties":          {"properties", "a=1", "a=2", false},
	}
	for _, pick := range []func(setting) any{first, declared} {
		c, _ := settingsOf[stele.TopicConfig](t, table, pick)
		ensured, err := o.node.EnsureTopic(t.Context(), "ensured", c)
		require.NoError(t, err)
		require.Equal(t, c, ensured.Config)
	}
	check := func(name string, pick func(setting) any) {
		c, flags := settingsOf[stele.TopicConfig](t, table, pick)
		got, err := o.node.DescribeTopic(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, c, got.Config)
		o.shows("settings -topic "+name, flags)
	}
	_, flags := settingsOf[stele.TopicConfig](t, table, first)
	o.with("create -topic created", flags)
	check("created", first)

	o.out("create -topic configured -partitions 2")
	plain := o.out("settings -topic configured")
	_, flags = settingsOf[stele.TopicConfig](t, table, second)
	command := "configure -topic configured"
	for name, value := range flags {
		if name != "partitions" && name != "replicas" {
			command += " -" + name + "=" + value
		}
	}
	e := o.effect(command)
	check("configured", second)
	o.undo(e)
	require.Equal(t, plain, o.out("settings -topic configured"))
}

func TestEverySettingOfAQueueReachesEnsureAndTheCommand(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	for _, name := range []string{"t", "dead", "other"} {
		o.out("create -partitions 1 -topic " + name)
	}
	table := map[string]setting{
		"Start":          {}, // it is not stored; see below
		"Visibility":     {"visibility", time.Minute, time.Hour, false},
		"DeadLetter":     {"dead-letter", "dead", "other", false},
		"MaxAttempts":    {"max-attempts", 2, 3, false},
		"RetryDelay":     {"retry-delay", 2 * time.Second, 3 * time.Second, false},
		"MaxRetryDelay":  {"max-retry-delay", 2 * time.Hour, 3 * time.Hour, false},
		"Timeout":        {"handler-timeout", 4 * time.Hour, 5 * time.Hour, false},
		"DeleteFinished": {"delete-finished", true, false, false},

		"DeadLetterCanceled": {"dead-letter-canceled", true, false, false},
		"TenantHeader":       {"tenant-header", "tenant", "customer", false},
		"PriorityHeader":     {"priority-header", "priority", "urgency", false},
		"OrderByKey":         {"order-by-key", true, false, true},
		"Concurrency":        {"concurrency", 10, 20, false},
		"TenantConcurrency":  {"tenant-concurrency", 4, 5, false},
		"Rate":               {"rate", 100, 200, false},
		"TenantRate":         {"tenant-rate", 0.5, 1.5, false},
	}
	check := func(name string, pick func(setting) any) {
		c, flags := settingsOf[stele.QueueConfig](t, table, pick)
		require.Equal(t, c, o.queue("t", name).Config)
		o.shows("queue describe -topic t -name "+name, flags)
	}
	for _, pick := range []func(setting) any{first, declared} {
		c, _ := settingsOf[stele.QueueConfig](t, table, pick)
		_, err := o.node.EnsureQueue(t.Context(), "t", "ensured", c)
		require.NoError(t, err)
		check("ensured", pick)
	}
	o.produce("t", 0, 3)
	_, flags := settingsOf[stele.QueueConfig](t, table, first)
	o.with("queue create -topic t -name q -from 1", flags)
	check("q", first)
	require.EqualValues(t, 2, o.queue("t", "q").Depth)
	_, flags = settingsOf[stele.QueueConfig](t, table, second)
	o.with("queue configure -topic t -name q", flags)
	check("q", second)

	o.out("queue create -topic t -name usual -dead-letter dead")
	usual := o.queue("t", "usual").Config
	_, _, help := runHere(t.Context(), nil, "queue", "create", "-h")
	require.Contains(t, help, fmt.Sprintf("of a lease (default %v)", usual.Visibility))
	require.Contains(t, help, fmt.Sprintf("dead-lettered (default %d)", usual.MaxAttempts))
	o.fails("queue create -topic t -name unset -dead-letter=", "is empty")
}
