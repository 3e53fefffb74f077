//go:build integration

package cli

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestTransactAndAccept(t *testing.T) {
	t.Parallel()
	addr := strings.TrimPrefix(startLone(t).url, "http://")
	for _, step := range []struct {
		command string
		code    int
		output  string
	}{
		{"create -topic a -partitions 1", 0, "created"},
		{"create -topic b -partitions 1", 0, "created"},
		{"transact -record a=x -record none=x", 1, "none"},
		{"transact -record a", 2, "TOPIC"},
		{"transact -record a=1 -record b:k=v=w -wait", 0, "committed 2 .*delivered"},
		{"accept -record a=x -record b=x", 1, "one topic"},
		{"accept -record a=2 -record a=3", 0, "accepted 2"},
		{"group transform -group g -topic a -to b,a", 1, "other than the input"},
		{"group transform -group g -topic a -to b,none", 1, "none"},
		{"flush", 0, "flushed"},
		{"consume -topic a", 0, "^1\n2\n3\n$"},
		{"consume -topic b -json", 0, `"key":"k","value":"v=w"`},
	} {
		code, out, errs := runHere(t.Context(), nil, append(strings.Fields(step.command), "-http", addr)...)
		require.Regexp(t, step.output, out+errs, step.command)
		require.Equal(t, step.code, code, step.command)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		runHere(ctx, nil, strings.Fields("group transform -group g -topic a -to b -http "+addr)...)
	}()
	require.Eventually(t, func() bool {
		_, out, _ := runHere(ctx, nil, "consume", "-topic", "b", "-http", addr)
		return out == "v=w\n1\n2\n3\n"
	}, time.Minute, 20*time.Millisecond)
	cancel()
	<-done
}

func TestRequireJSON(t *testing.T) {
	n, err := parseNode(strings.Fields("-name a -require-json x,y"), testConsole(nil, io.Discard, io.Discard))
	require.NoError(t, err)
	validate := func(topic, value string) error {
		return n.Config.Validate(t.Context(), topic, stele.Record{Value: []byte(value)})
	}
	require.NoError(t, validate("y", `{"a": 1}`))
	require.ErrorContains(t, validate("y", "{"), "not JSON")
	require.NoError(t, validate("z", "{"))
}

func TestTransactDoesNotGuessWhereAKeyEnds(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")

	for _, command := range []string{"transact -record t:YQ===v", "accept -record t:YWI==v"} {
		code, _, errs := o.run(nil, command)
		require.Equal(t, 2, code, errs)
		require.Contains(t, errs, `{"topic":`)
	}
	for _, record := range []string{`{"topic":"t","name":"k"}`, `{"key":"k"}`, `{"topic":"t"} x`, `{"topic":"t","value":"\udcfc"}`} {
		code, _, errs := o.run(nil, "transact -record '"+record+"'")
		require.Equal(t, 2, code, errs)
	}

	o.out(`transact -wait -record '{"topic":"t","key":"YQ==","value":"v"}' -record '{"topic":"t","key":"k","value":null}' ` +
		`-record t:k=YQ== -record t==v -record t:k=`)
	require.Regexp(t, `^{.*"key":"YQ==","value":"v"}\n{.*"key":"k"}\n{.*"key":"k","value":"YQ=="}\n{.*\d,"value":"=v"}\n{.*"key":"k","value":""}\n$`,
		o.out("consume -topic t -json"))
}
