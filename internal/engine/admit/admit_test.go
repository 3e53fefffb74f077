package admit_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/record"
)

var errValidated = errors.New("the validator was asked")

func check(ctx context.Context, name string, cfg metastore.TopicConfig, records ...record.Record) error {
	rules := admit.Rules{Validate: func(context.Context, string, ...record.Record) error { return errValidated }}
	cfg.MaxRecordBytes = 4
	return rules.Check(ctx, &metastore.Topic{Name: name, State: metastore.TopicActive, Config: cfg}, records...)
}

func TestRecordsAreCheckedBeforeTheValidator(t *testing.T) {
	ctx, compacted := t.Context(), metastore.TopicConfig{Compact: true}
	fits, large := record.Record{Key: []byte("k"), Value: []byte("123")}, record.Record{Key: []byte("k"), Value: []byte("1234")}
	require.Equal(t, errValidated, check(ctx, "t", compacted, fits, record.Record{Key: []byte{}}), "an empty key is a key")
	require.Equal(t, errValidated, check(ctx, "t", metastore.TopicConfig{}, record.Record{}))
	require.Equal(t, &record.TooLargeError{Record: 1, Size: 5, Max: 4}, check(ctx, "t", compacted, fits, large))
	err := check(ctx, "t", compacted, fits, record.Record{})
	require.ErrorIs(t, err, record.ErrKeyRequired)
	require.ErrorContains(t, err, "record 1")
}

func TestOnlyTheLibraryWritesToAMachine(t *testing.T) {
	ctx, machine := t.Context(), metastore.TopicConfig{Partitions: reserved.Partitions}
	require.ErrorAs(t, check(ctx, "_stele.kv.a", machine), new(*metastore.InvalidError))
	require.Equal(t, errValidated, check(ctx, "_stele.audit", machine), "no kind of machine has this name")
	require.Equal(t, errValidated, check(ctx, "_stele.kv.a", metastore.TopicConfig{Partitions: 3}), "a user created it")
	require.NoError(t, check(reserved.Permit(ctx), "_stele.kv.a", machine), "the host's validator does not see commands")
}

func TestAtRenumbersTheRecord(t *testing.T) {
	require.Equal(t, &record.TooLargeError{Record: 7, Size: 2}, admit.At(7, &record.TooLargeError{Size: 2}))
	require.Equal(t, &record.ValidationError{Record: 7}, admit.At(7, &record.ValidationError{}))
	require.ErrorContains(t, admit.At(7, check(t.Context(), "t", metastore.TopicConfig{Compact: true}, record.Record{})), "record 7")
	require.Equal(t, errValidated, admit.At(7, errValidated))
}
