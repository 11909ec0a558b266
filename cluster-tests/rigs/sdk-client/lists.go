package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/minio/kms-go/kes"
)

// newKeys creates n keys whose names start with the returned prefix, and
// returns the names in order.
func (e *env) newKeys(ctx context.Context, suffix string, n int) (prefix string, names []string, err error) {
	prefix = "interop-" + e.id + "-" + suffix + "-"
	for i := range n {
		names = append(names, e.note(fmt.Sprintf("%s%05d", prefix, i)))
	}
	return prefix, names, parallel(n, 32, func(i int) error { return e.create(ctx, e.admin, names[i]) })
}

func (e *env) removeAll(ctx context.Context, names []string) error {
	return parallel(len(names), 32, func(i int) error { return e.remove(ctx, e.admin, names[i]) })
}

// iterate lists everything from prefix on, as the SDK's iterator sees it.
func iterate[T any](ctx context.Context, list func(context.Context, string, int) ([]T, string, error), prefix string) ([]T, error) {
	iter := kes.ListIter[T]{NextFunc: list}
	var items []T
	item, err := iter.SeekTo(ctx, prefix)
	for ; err == nil; item, err = iter.Next(ctx) {
		items = append(items, item)
	}
	if errors.Is(err, io.EOF) {
		return items, nil
	}
	return items, fmt.Errorf("after %d items: %w", len(items), err)
}

func same(got, want []string) error {
	if slices.Equal(got, want) {
		return nil
	}
	var p problems
	p.unless(len(got) == len(want), "got %d names, want %d", len(got), len(want))
	p.unless(slices.IsSorted(got), "names are not sorted")
	for i, name := range got {
		if !slices.Contains(want, name) {
			p.unless(false, "%q is unexpected", name)
			break
		}
		if slices.Contains(got[:i], name) {
			p.unless(false, "%q is listed twice", name)
			break
		}
	}
	for _, name := range want {
		if !slices.Contains(got, name) {
			p.unless(false, "%q is missing", name)
			break
		}
	}
	return p.err()
}

func checkListPrefix(ctx context.Context, e *env) error {
	prefix, names, err := e.newKeys(ctx, "prefix", 20)
	if err != nil {
		return err
	}
	if _, _, err := e.newKeys(ctx, "prefiy", 2); err != nil { // keys with a similar prefix must not be listed
		return err
	}
	got, next, err := e.admin.ListKeys(ctx, prefix+"000", -1)
	if err != nil {
		return err
	}
	if next != "" {
		return fmt.Errorf("continue_at is %q after %d names", next, len(got))
	}
	if err := same(got, names); err != nil {
		return err
	}
	got, _, err = e.admin.ListKeys(ctx, names[7], -1)
	if err != nil {
		return err
	}
	return same(got, names[7:8])
}

func checkListNoMatch(ctx context.Context, e *env) error {
	prefix := "interop-" + e.id + "-nothing"
	names, next, err := e.admin.ListKeys(ctx, prefix, -1)
	if err != nil {
		return err
	}
	if len(names) > 0 || next != "" {
		return fmt.Errorf("got %q and continue_at %q", names, next)
	}
	items, err := iterate(ctx, e.admin.ListKeys, prefix)
	if err != nil {
		return err
	}
	return same(items, nil)
}

func checkListAll(ctx context.Context, e *env) error {
	_, names, err := e.newKeys(ctx, "all", 20)
	if err != nil {
		return err
	}
	for _, pattern := range []string{"", "*"} {
		got, err := iterate(ctx, e.admin.ListKeys, pattern)
		if err != nil {
			return fmt.Errorf("pattern %q: %w", pattern, err)
		}
		var p problems
		for _, name := range names {
			p.unless(slices.Contains(got, name), "%q is missing", name)
		}
		p.unless(slices.IsSorted(got), "names are not sorted")
		p.unless(len(slices.Compact(slices.Clone(got))) == len(got), "a name is listed twice")
		if err := p.err(); err != nil {
			return fmt.Errorf("pattern %q: %w", pattern, err)
		}
	}
	return nil
}

func checkListBadPattern(ctx context.Context, e *env) error {
	for _, pattern := range []string{"a*b", "*-*", "my.key", "_", "-a", strings.Repeat("a", 81)} {
		_, _, err := e.admin.ListKeys(ctx, pattern, -1)
		text := fmt.Sprintf("listing pattern '%s' is empty, too long or is invalid", pattern)
		if err := want(err, kes.NewError(http.StatusBadRequest, text)); err != nil {
			return err
		}
	}
	return nil
}

func checkListStar(ctx context.Context, e *env) error {
	prefix, names, err := e.newKeys(ctx, "star", 3)
	if err != nil {
		return err
	}
	got, _, err := e.admin.ListKeys(ctx, prefix+"*", -1)
	if err != nil {
		return err
	}
	return same(got, names)
}

func checkListMany(ctx context.Context, e *env) error {
	prefix, names, err := e.newKeys(ctx, "many", e.opt.listingKeys)
	if err != nil {
		return err
	}
	got, err := iterate(ctx, e.admin.ListKeys, strings.TrimSuffix(prefix, "-"))
	if err == nil {
		err = same(got, names)
	}
	return errors.Join(err, e.removeAll(ctx, names))
}
