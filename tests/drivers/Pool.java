import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.Scanner;

/** Inserts numbered rows through HikariCP. See tests/tests/managed/drivers/pools.rs. */
public final class Pool {
    public static void main(String[] arguments) {
        var uri = URI.create(System.getenv("DATABASE_URL"));
        var login = uri.getUserInfo().split(":", 2);
        var options = System.getenv("PREPARES").equals("true") ? "" : "&prepareThreshold=0";
        try (var pool = new HikariDataSource(); var lines = new Scanner(System.in)) {
            pool.setJdbcUrl("jdbc:postgresql://" + uri.getHost() + ":" + uri.getPort() + uri.getPath() + "?" + uri.getQuery() + options);
            pool.setUsername(login[0]);
            pool.setPassword(login[1]);
            pool.setAutoCommit(false);
            while (lines.hasNextLine()) {
                Arrays.stream(lines.nextLine().split(" ")).parallel().forEach(number -> insert(pool, number));
                System.out.println("acknowledged");
            }
        }
    }

    private static void insert(HikariDataSource pool, String number) {
        try (var connection = pool.getConnection(); var insert = connection.prepareStatement("INSERT INTO ledger VALUES ('jdbc', ?)")) {
            insert.setInt(1, Integer.parseInt(number));
            insert.executeUpdate();
            connection.commit();
        } catch (SQLException error) {
            throw new IllegalStateException(error);
        }
    }
}
