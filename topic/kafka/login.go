package kafka

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A loginState is a connection's progress through SASL.
type loginState uint8

const (
	awaitingHandshake loginState = iota
	awaitingToken                // after handshake version 0, the token has no request header
	awaitingAuthenticate
	loggedIn
)

// The SASL mechanisms.
const (
	saslPlain  = "PLAIN"
	saslBearer = "OAUTHBEARER"
)

// mechanisms returns those that clients can log in with.
func (c *Config) mechanisms() (names []string) {
	if c.Authenticate != nil {
		names = append(names, saslPlain)
	}
	if c.AuthenticateToken != nil {
		names = append(names, saslBearer)
	}
	return names
}

func (c *call) saslHandshake(req *kmsg.SASLHandshakeRequest) {
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	c.answer(resp, nil)
	resp.SupportedMechanisms = c.cfg.mechanisms()
	switch {
	case !slices.Contains(resp.SupportedMechanisms, req.Mechanism):
		resp.ErrorCode = errUnsupportedSASLMechanism
	case c.login != awaitingHandshake:
		resp.ErrorCode = errIllegalSASLState
	case req.Version == 0:
		c.login = awaitingToken
		c.mechanism = req.Mechanism
	default:
		c.login = awaitingAuthenticate
		c.mechanism = req.Mechanism
	}
}

func (c *call) saslAuthenticate(req *kmsg.SASLAuthenticateRequest) {
	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	if c.login != awaitingAuthenticate {
		resp.ErrorCode = errIllegalSASLState
		c.answer(resp, nil)
		return
	}
	err := c.logIn(req.SASLAuthBytes)
	if err != nil {
		resp.ErrorCode = errSASLAuthenticationFailed
		resp.ErrorMessage = new("invalid user name or password")
		if c.mechanism == saslBearer {
			resp.ErrorMessage = new(`{"status":"invalid_token"}`) // as in Kafka
		}
	}
	c.answer(resp, err)
}

func (c *conn) acceptToken(token []byte) error {
	if err := c.logIn(token); err != nil {
		return err
	}
	return c.write(make([]byte, 4))
}

// logIn checks a SASL message. The error holds nothing of it, since any part may be a secret.
func (c *conn) logIn(message []byte) error {
	ctx, cancel := withTimeout(c.ctx, time.Until(c.loginBy))
	defer cancel()
	check := c.checkPassword
	if c.mechanism == saslBearer {
		check = c.checkToken
	}
	user, err := check(ctx, string(message))
	if err == nil {
		c.identity.User = strings.Clone(user)
		c.login = loggedIn
	}
	return err
}

var errLogin = violation("authentication failed")

// checkPassword checks a PLAIN message: authorization identity, user and password, separated by NUL.
func (c *conn) checkPassword(ctx context.Context, message string) (user string, err error) {
	parts := strings.SplitN(message, "\x00", 4)
	if len(parts) != 3 || parts[1] == "" || (parts[0] != "" && parts[0] != parts[1]) {
		return "", violation("malformed SASL/PLAIN message")
	}
	if c.authenticate.DoContext(ctx, func() error { return c.cfg.Authenticate(ctx, parts[1], parts[2]) }) != nil {
		return "", errLogin
	}
	return parts[1], nil
}

// checkToken checks an OAUTHBEARER message. A client cannot act as another user than its token's.
func (c *conn) checkToken(ctx context.Context, message string) (user string, err error) {
	claimed, token, ok := parseBearer(message)
	if !ok {
		return "", violation("malformed SASL/OAUTHBEARER message")
	}
	err = c.authenticateToken.DoContext(ctx, func() (err error) {
		user, err = c.cfg.AuthenticateToken(ctx, token)
		return err
	})
	if err != nil || (claimed != "" && claimed != user) {
		return "", errLogin
	}
	return user, nil
}

// parseBearer splits the initial response of RFC 7628, and ignores its extensions:
//
//	"n," ["a=" identity] "," 0x01 *(key "=" value 0x01) 0x01
func parseBearer(message string) (identity, token string, ok bool) {
	header, pairs, _ := strings.Cut(message, ",\x01")
	identity, named := strings.CutPrefix(header, "n,a=")
	if (!named && header != "n,") || !strings.HasSuffix(pairs, "\x01\x01") {
		return "", "", false
	}
	if !named {
		identity = ""
	}
	for pair := range strings.SplitSeq(pairs, "\x01") {
		if scheme, value, _ := strings.Cut(pair, " "); strings.EqualFold(scheme, "auth=Bearer") {
			token = strings.TrimLeft(value, " ")
		}
	}
	return strings.NewReplacer("=2C", ",", "=3D", "=").Replace(identity), token, token != ""
}
