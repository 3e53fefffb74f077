package permit

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/topic/auth"
)

func TestDenialsAreCountedAndLoggedAtABoundedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		g := NewGate(func(context.Context, auth.Access) bool { return false }, zap.New(core))
		deny := func(user string, topics int) {
			for i := range 2 * topics {
				require.Error(t, g.Check(t.Context(), auth.Access{User: user, Topic: fmt.Sprint(i / 2), Via: auth.Kafka}))
			}
		}
		deny("a", 3)
		require.Equal(t, 3, logs.Len())
		deny("noisy", 50)
		deny("b", 1)
		require.Equal(t, 3+maxLoggedPerUser+1, logs.Len())
		for i := range 200 {
			deny(fmt.Sprint("user ", i), 1)
		}
		require.Equal(t, maxLogged, logs.Len())
		time.Sleep(logPeriod)
		deny("a", 1)
		require.Equal(t, maxLogged+1, logs.Len())
		require.EqualValues(t, 2*255, g.Denied()[auth.Kafka])
		synctest.Wait()
		require.Empty(t, g.users)
	})
}

func TestDecisionIsRememberedForOneUserAndSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		g := NewGate(func(_ context.Context, a auth.Access) bool { asked++; return a.User == "a" }, zap.NewNop())
		for range 3 {
			for range 10 {
				require.True(t, g.Allows(t.Context(), auth.Access{User: "a", Topic: "t"}))
				require.False(t, g.Allows(t.Context(), auth.Access{User: "b", Topic: "t"}))
			}
			time.Sleep(remembered)
		}
		require.Equal(t, 3*(1+10), asked)
	})
}

func TestDenialText(t *testing.T) {
	const text = `access denied: user "a \", b", operation "read", topic "t", queue "q", group "g", store "s", kind "kv", producer "p", reason "r"`
	want := &auth.DeniedError{Reason: "r", Access: auth.Access{
		User: `a ", b`, Operation: auth.Read, Topic: "t", Queue: "q", Group: "g", Store: "s", StoreKind: "kv", Producer: "p", Via: auth.Client,
	}}
	require.Equal(t, text, want.Error())
	require.Equal(t, want, ParseDenial(text))
	require.Equal(t, want, ParseDenial(text+`, future "x"`))
	require.Nil(t, ParseDenial("topic: "+text))
}

func FuzzParseDenial(f *testing.F) {
	f.Add(`access denied: user "a", operation "read", topic "t"`)
	f.Add(`access denied: user "a`)
	f.Fuzz(func(t *testing.T, text string) {
		if e := ParseDenial(text); e != nil && len(text) < 255 {
			require.Equal(t, e, ParseDenial(e.Error()))
		}
	})
}

// A function of release 0.4.0 may compare whole accesses, and knows nothing of ViewOnly.
func TestAViewIsFirstAskedForAsARead(t *testing.T) {
	read := auth.Access{User: "u", Operation: auth.Read, Topic: "t"}
	view := auth.Access{User: "u", Operation: View, Topic: "t"}
	require.NoError(t, NewGate(func(_ context.Context, a auth.Access) bool { return a == read }, zap.NewNop()).Check(t.Context(), view))
	err := NewGate(func(_ context.Context, a auth.Access) bool { return a.Operation != auth.Read }, zap.NewNop()).Check(t.Context(), view)
	require.Equal(t, &auth.DeniedError{Access: read}, err)

	viewer := NewGate(func(_ context.Context, a auth.Access) bool { return a.ViewOnly }, zap.NewNop())
	require.NoError(t, viewer.Check(t.Context(), view))
	require.Error(t, viewer.Check(t.Context(), read), "what is remembered of a view allows no read")
}
