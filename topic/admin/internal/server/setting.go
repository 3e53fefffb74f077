package server

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// topicSettings and queueSettings declare the settings that creating and configuring take. Each is an
// optional Param. It sets the field of the library's configuration that has its name, or the one
// in its tag "sets".
type (
	topicSettings struct {
		KeepAge             *time.Duration `param:"keep-age" sets:"Retention.Age" help:"remove records older than this <duration>; 0 means no limit"`
		KeepBytes           *Bytes         `param:"keep-bytes" sets:"Retention.Bytes" help:"remove a partition's oldest records beyond this <size>; 0 means no limit"`
		Compact             *bool          `param:"compact" help:"keep only the latest record of each key"`
		TombstoneAge        *time.Duration `param:"tombstone-age" help:"<duration> for which compaction keeps tombstones, the records that delete a key"`
		MinCompactionLag    *time.Duration `param:"min-compaction-lag" help:"<duration> for which compaction keeps every record"`
		MaxCompactionLag    *time.Duration `param:"max-compaction-lag" help:"longest <duration> until new records are compacted"`
		DeduplicationWindow *time.Duration `param:"deduplication-window" help:"<duration> for which message IDs are remembered"`
		MaxBatchBytes       *Bytes         `param:"max-batch-bytes" max:"16777216" help:"largest <size> of a batch"`
		MaxRecordBytes      *Bytes         `param:"max-record-bytes" max:"16777216" help:"largest <size> of a record"`
		Properties          *string        `param:"properties,empty" help:"<text> to store with the topic, such as settings from Kafka clients"`
	}
	queueSettings struct {
		Visibility     *time.Duration `param:"visibility" help:"how long a received job is hidden from other workers: the <duration> of a lease (default 30s)"`
		DeadLetter     *string        `param:"dead-letter,empty" help:"<topic> for jobs that were rejected or ran out of attempts (default none)"`
		MaxAttempts    *int           `param:"max-attempts" max:"2147483647" help:"<number> of deliveries before a job is dead-lettered (default 5)"`
		RetryDelay     *time.Duration `param:"retry-delay" help:"<duration> before the first retry"`
		MaxRetryDelay  *time.Duration `param:"max-retry-delay" help:"longest <duration> before a retry"`
		Timeout        *time.Duration `param:"handler-timeout" help:"longest <duration> of one call of a handler; 0 means an hour, or the visibility if that is longer"`
		DeleteFinished *bool          `param:"delete-finished" help:"delete records from the topic once all its queues have finished their jobs"`

		DeadLetterCanceled *bool    `param:"dead-letter-canceled" help:"also copy canceled jobs to the dead-letter topic"`
		TenantHeader       *string  `param:"tenant-header,empty" help:"<name> of the header with a job's tenant; tenants take turns (default none)"`
		PriorityHeader     *string  `param:"priority-header,empty" help:"<name> of the header with a job's priority, from 1, the first, to 5 (default none)"`
		OrderByKey         *bool    `param:"order-by-key" help:"run a tenant's jobs with the same key one at a time, in order"`
		Concurrency        *int     `param:"concurrency" max:"2147483647" help:"largest <number> of leased jobs in the cluster; 0 means no limit"`
		TenantConcurrency  *int     `param:"tenant-concurrency" max:"2147483647" help:"largest <number> of leased jobs of each tenant; 0 means no limit"`
		Rate               *float64 `param:"rate" help:"largest <number> of deliveries per second in the cluster, such as 100 or 0.5; 0 means no limit"`
		TenantRate         *float64 `param:"tenant-rate" help:"largest <number> of deliveries per second of each tenant; 0 means no limit"`
	}
)

// settingIn returns the field of the configuration *c that a setting stands for.
func settingIn[C any](c *C, setting reflect.StructField) reflect.Value {
	v := reflect.ValueOf(c).Elem()
	for name := range strings.SplitSeq(cmp.Or(setting.Tag.Get("sets"), setting.Name), ".") {
		v = v.FieldByName(name)
	}
	return v
}

// withSettings returns the configuration c with the settings that are given.
func withSettings[C, S any](c C, given S) C {
	for _, setting := range reflect.VisibleFields(reflect.TypeFor[S]()) {
		if value := reflect.ValueOf(given).FieldByIndex(setting.Index); !value.IsNil() {
			field := settingIn(&c, setting)
			field.Set(value.Elem().Convert(field.Type()))
		}
	}
	return c
}

// oldSettings adds to e the settings of S in which two configurations differ, with their values in
// old. It returns the flags that set those values.
func oldSettings[S, C any](e *api.Effect, old, other C) (flags []string) {
	for _, setting := range reflect.VisibleFields(reflect.TypeFor[S]()) {
		value := settingIn(&old, setting)
		if value.Equal(settingIn(&other, setting)) {
			continue
		}
		name, _, _ := strings.Cut(setting.Tag.Get("param"), ",")
		text := fmt.Sprint(value)
		e.Was(name, text)
		if value.Kind() == reflect.Bool {
			flags = append(flags, "-"+name+"="+text)
		} else {
			flags = append(flags, "-"+name, text)
		}
	}
	return flags
}
