import { signIn } from "../api/client";
import { Field, Form, text } from "../ui/forms";

const focusInput = (page: HTMLElement | null) => page?.querySelector("input")?.focus();

export function SignIn() {
  return (
    <main class="sign-in card" ref={focusInput}>
      <h1 class="brand">
        <img src="icon.svg" alt="" />
        pg_quorum
      </h1>
      <Form action="Sign in" onSubmit={(form) => signIn(text(form, "token").trim())}>
        <Field label="Token" name="token" type="password" autocomplete="current-password" required />
      </Form>
      <small>
        The administrator's token is in the file <code>admin.token</code>, whose path the supervisor logs when
        it starts. It can create others. Closing this tab signs you out.
      </small>
    </main>
  );
}
