//go:build integration

package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func (o operator) retention(topic string) stele.Retention {
	t, err := o.node.DescribeTopic(o.Context(), topic)
	require.NoError(o, err)
	return t.Config.Retention
}

func TestRetainChangesOnlyTheLimitsThatItNames(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -keep-age 1h")

	for _, step := range []struct {
		flags string
		want  stele.Retention
	}{
		{"-keep-bytes 1GB", stele.Retention{Age: time.Hour, Bytes: 1e9}},
		{"-keep-age 2h", stele.Retention{Age: 2 * time.Hour, Bytes: 1e9}},
		{"-keep-age 0", stele.Retention{Bytes: 1e9}},
		{"-keep-age 1h -keep-bytes 0", stele.Retention{Age: time.Hour}},
	} {
		o.effect("retain -topic t " + step.flags)
		require.Equal(t, step.want, o.retention("t"), step.flags)
	}

	code, _, errs := o.run(nil, "retain -topic t")
	require.Equal(t, 2, code, errs)
	require.Contains(t, errs, "want -keep-age, -keep-bytes or both")
	require.Equal(t, stele.Retention{Age: time.Hour}, o.retention("t"))
}

func TestTheRetentionRouteChangesOnlyTheLimitsThatItNames(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -keep-age 1h")

	both := stele.Retention{Age: time.Hour, Bytes: 7}
	for _, step := range []struct {
		body   string
		status int
		want   stele.Retention
	}{
		{`{"keep_bytes": 7}`, 200, both},
		{``, 400, both},
		{`{}`, 400, both},
		{`{"keep_age": null}`, 400, both},
		{`{"keep_age": ""}`, 400, both},
		{`{"keep_age": "0"}`, 200, stele.Retention{Bytes: 7}},
		{`{"keep_bytes": 0}`, 200, stele.Retention{}},
	} {
		status, text := o.do(t, "PUT", "/topics/t/retention", step.body)
		require.Equal(t, step.status, status, "%s: %s", step.body, text)
		require.Equal(t, step.want, o.retention("t"), step.body)
	}
}
